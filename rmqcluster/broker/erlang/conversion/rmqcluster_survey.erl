%% What a fence around a vhost would destroy, or fail to stop. It changes nothing.
-module(rmqcluster_survey).
-export([survey/1, strangers/1, of_classic/1, of_quorum/1, is_stoppable/1]).
-import(rmqcluster_tools, [find/2, in_parallel/2, now_ms/0]).
-import(rmqcluster_queues, [setting/2]).

%% `names` are the queues to convert by vhost, and `pause_ms` is how long that may take. A vhost whose fence is up
%% already has nothing left to lose.
survey(#{<<"names">> := Names, <<"pause_ms">> := PauseMs}) ->
    Everywhere = fun(Module, Function) ->
        lists:append(in_parallel(fun(Node) -> erpc:call(Node, Module, Function, [], 30000) end, [node() | nodes()]))
    end,
    Open = maps:without(Everywhere(rmqcluster_fence, fenced), Names),
    Shovels = maps:groups_from_list(fun({VHost, _}) -> VHost end, fun({_, Shovel}) -> Shovel end,
        Everywhere(rmqcluster_shovels, describe)),
    maps:from_list(in_parallel(fun({VHost, Converted}) ->
        {VHost, #{shovels => maps:get(VHost, Shovels, []), queues => queues(VHost, Converted, PauseMs)}}
    end, maps:to_list(Open))).

queues(VHost, Names, PauseMs) ->
    Queues = [Q || Q <- rabbit_amqqueue:list(VHost), amqqueue:get_exclusive_owner(Q) =:= none,
        not amqqueue:is_auto_delete(Q),
        lists:member(amqqueue:get_type(Q), [rabbit_classic_queue, rabbit_quorum_queue])],
    Samples = lists:zip(Queues, in_parallel(fun sample/1, Queues)),
    Watched = [{Q, due(Held, PauseMs)} || {Q, #{held := [_ | _] = Held}} <- Samples],
    Doomed = doomed(Watched, now_ms() + 5000),
    Converted = sets:from_list(Names),
    [case Sample of
        #{held := Held, ready := Ready, users := Users} ->
            #{name => name(Q), doomed => maps:get(name(Q), Doomed, 0),
              expires_ms => lists:min([null | setting(<<"message-ttl">>, Q) ++ Ready ++ [Ms || {_, Ms} <- Held]]),
              is_delay => Users =:= [] andalso setting(<<"dead-letter-exchange">>, Q) =/= [],
              strangers => [Words || sets:is_element(name(Q), Converted), Words <- strangers_among(Users)]};
        unknown -> #{name => name(Q), answers => false}
    end || {Q, Sample} <- Samples].

%% A message that is taken from its consumer keeps its old expiry. It is doomed if that has passed, or if it comes
%% during the pause and the consumer holds on to the message. Returns their number by queue.
doomed(Watched, Until) ->
    Look = fun({Q, Suspects}) ->
        case sample(Q) of
            #{held := Held} -> {Q, ordsets:intersection(Suspects, due(Held, infinity)), due(Held, 0)};
            unknown -> {Q, Suspects, []}
        end
    end,
    Looks = in_parallel(Look, Watched),
    Counts = maps:from_list([{name(Q), length(ordsets:union(Kept, Overdue))}
        || {Q, Kept, Overdue} <- Looks, Kept ++ Overdue =/= []]),
    case map_size(Counts) =:= 0 orelse now_ms() > Until of
        true -> Counts;
        false -> timer:sleep(100), doomed([{Q, Kept} || {Q, Kept, _} <- Looks], Until)
    end.

due(Held, WithinMs) -> lists:usort([Id || {Id, LeftMs} <- Held, LeftMs =< WithinMs]).
name(Q) -> element(4, amqqueue:get_name(Q)).

%% Consumers

%% The consumers of this queue that the fence cannot stop, in words.
strangers(Q) -> case sample(Q) of #{users := Users} -> strangers_among(Users); unknown -> [] end.

strangers_among(Users) ->
    [iolist_to_binary(io_lib:format("~0p on ~ts", [Module, node(Pid)]))
        || Pid <- Users, {no, Module} <- [catch erpc:call(node(Pid), rmqcluster_survey, is_stoppable, [Pid], 5000)]].

%% An MQTT connection consumes by itself. A call from another node, such as a slice of our mover, ends by itself.
is_stoppable(Pid) ->
    {Module, _, _} = proc_lib:translate_initial_call(Pid),
    lists:member(Module, [rabbit_channel, rabbit_amqp_session, rabbit_shovel_worker])
        orelse ets:member(connection_created, Pid)
        orelse lists:member(process_info(Pid, initial_call), [undefined, {initial_call, {erpc, execute_call, 4}}])
        orelse {no, case Module of proc_lib -> Pid; _ -> Module end}.

%% Queues

%% `held`: the unacknowledged messages that expire, with their milliseconds left. `ready`: those milliseconds, of the
%% next ready messages. `users`: the processes that consume or hold messages. No function of RabbitMQ tells the expiry
%% of a message, so this reads the queue's state, and checks it against the queue's own count.
sample(Q) ->
    try
        case amqqueue:get_pid(Q) of
            {_, _} = Server ->
                {ok, {_, #{} = Sample}, _} = ra:leader_query(Server, {rmqcluster_survey, of_quorum, []}, 5000),
                Sample;
            Pid ->
                #{} = erpc:call(node(Pid), rmqcluster_survey, of_classic, [Pid], 6000)
        end
    catch _:_ -> unknown end.

%% In the queue's own process, so that its messages are not copied. After an exception, `sys` keeps the state as it is.
of_classic(Pid) ->
    try sys:replace_state(Pid, fun(State) -> throw({sample, read_classic(State)}) end, 5000)
    catch error:{callback_failed, _, {throw, {sample, Sample}}} -> Sample end.

read_classic(State) ->
    Backings = [_ | _] = find(vqstate, State),  % one for each priority
    Fields = lists:append([tuple_to_list(Backing) || Backing <- Backings]),
    {Maps, Others} = lists:partition(fun is_map/1, Fields),
    Held = [Status || Map <- Maps, Status <- maps:values(Map), is_tuple(Status), element(1, Status) =:= msg_status],
    true = length(Held) >= rabbit_queue_consumers:unacknowledged_message_count(),
    Now = os:system_time(microsecond),
    Expiring = fun(Statuses) -> [{element(3, Status), (Expiry - Now) div 1000} || Status <- Statuses,
        {message_properties, Expiry, _, _} <- tuple_to_list(Status), is_integer(Expiry)] end,
    #{held => Expiring(Held), ready => [Ms || {_, Ms} <- Expiring(find(msg_status, Others))],
      users => [User || {{ch, User}, Record} <- get(), is_user(Record)]}.

%% By its number of consumers, and the tags of its unacknowledged messages.
is_user(Record) -> element(5, Record) > 0 orelse not lqueue:is_empty(element(4, Record)).

%% In the queue's own process too, which an exception would crash.
of_quorum(State) -> catch read_quorum(State).

read_quorum(State) ->
    Consumers = [Consumer || Map <- tuple_to_list(State), is_map(Map), Consumer <- maps:values(Map),
        is_tuple(Consumer), element(1, Consumer) =:= consumer],
    Held = [case Taken of {_Timeout, Message} -> Message; Message -> Message end
        || Consumer <- Consumers, Taken <- maps:values(element(5, Consumer))],
    true = length(Held) =:= rabbit_fifo:query_messages_checked_out(State),
    Next = [Message || Position <- lists:seq(1, 50), {ok, Message} <- [rabbit_fifo:query_peek(Position, State)]],
    Now = os:system_time(millisecond),
    Expiring = fun(Messages) -> [{hd(Message), Expiry - Now} || Message <- Messages,
        Expiry <- [rabbit_fifo:get_header(expiry, rabbit_fifo:get_msg_header(Message))], is_integer(Expiry)] end,
    #{held => Expiring(Held), ready => [Ms || {_, Ms} <- Expiring(Next)],
      users => [Pid || Consumer <- Consumers, Pid <- tuple_to_list(element(2, Consumer)), is_pid(Pid)]}.
