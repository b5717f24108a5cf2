%% Finds out what disconnecting a vhost's clients for a conversion (the fence) would destroy or fail to stop.
%% It looks for unacknowledged messages that would expire, delayed ones that cannot be moved, consumers that cannot be
%% disconnected, and shovels. It changes nothing. operate/conversion/survey.py turns the result into caveats and
%% refusals.
-module(rmqcluster_survey).
-export([survey/1, strangers/1, of_classic/1, of_quorum/1, is_stoppable/1]).
-import(rmqcluster_tools, [find/2, in_parallel/2, now_ms/0]).
-import(rmqcluster_queues, [setting/2]).

%% Returns a map from each vhost to its shovels and the findings about its queues.
%% `names` has the queues to convert by vhost, and `pause_ms` is how long clients may be kept out. A vhost that is
%% already fenced is left out, because it has nothing more to lose.
survey(#{<<"names">> := Names, <<"pause_ms">> := PauseMs}) ->
    Everywhere = fun(Module, Function) ->
        lists:append(in_parallel(fun(Node) -> erpc:call(Node, Module, Function, [], 30000) end, [node() | nodes()]))
    end,
    Unfenced = maps:without(Everywhere(rmqcluster_fence, fenced), Names),
    Shovels = maps:groups_from_list(fun({VHost, _}) -> VHost end, fun({_, Shovel}) -> Shovel end,
        Everywhere(rmqcluster_shovels, describe)),
    maps:from_list(in_parallel(fun({VHost, Converted}) ->
        {VHost, #{shovels => maps:get(VHost, Shovels, []), queues => queues(VHost, Converted, PauseMs)}}
    end, maps:to_list(Unfenced))).

%% Returns the findings about each classic or quorum queue of the vhost that is neither exclusive nor auto-delete.
%% Their fields are those of `QueueSurvey` in broker/node/conversion_steps.py.
queues(VHost, Names, PauseMs) ->
    Queues = [Q || Q <- rmqcluster_queue_records:up(VHost), amqqueue:get_exclusive_owner(Q) =:= none,
        not amqqueue:is_auto_delete(Q),
        lists:member(amqqueue:get_type(Q), [rabbit_classic_queue, rabbit_quorum_queue])],
    Samples = lists:zip(Queues, in_parallel(fun sample/1, Queues)),
    Watched = [{Q, due(Held, PauseMs)} || {Q, #{held := [_ | _] = Held}} <- Samples],
    Doomed = doomed(Watched, now_ms() + 5000),
    Converted = sets:from_list(Names),
    Replaced = [Name || #{<<"name">> := Name} = Entry <- rmqcluster_queues:entries(VHost),
        not rmqcluster_queues:is_old(Entry)],
    Emptied = sets:from_list(Names -- Replaced),
    [case Sample of
        #{held := Held, ready := Ready, users := Users} ->
            #{name => name(Q), doomed => maps:get(name(Q), Doomed, 0),
              expires_ms => lists:min([null | setting(<<"message-ttl">>, Q) ++ Ready ++ [Ms || {_, Ms} <- Held]]),
              is_delay => Users =:= [] andalso setting(<<"dead-letter-exchange">>, Q) =/= [],
              delayed_ms => case sets:is_element(name(Q), Emptied) of true -> map_get(delayed_ms, Sample); _ -> 0 end,
              strangers => [Stranger || sets:is_element(name(Q), Converted), Stranger <- strangers_among(Users)]};
        unknown -> #{name => name(Q), answers => false}
    end || {Q, Sample} <- Samples].

%% Returns, by queue, the number of unacknowledged messages that would expire if their consumer were disconnected.
%% A requeued message keeps its old expiry. It counts if that has passed, or if it falls within the pause and the
%% consumer keeps holding the message. Consumers get until the time Until to acknowledge such messages.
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

%% Returns the sorted ids of the held messages that expire within this many milliseconds.
due(Held, WithinMs) -> lists:usort([Id || {Id, LeftMs} <- Held, LeftMs =< WithinMs]).
name(Q) -> element(4, amqqueue:get_name(Q)).

%% Consumers

%% Returns a description of each consumer of this queue that the fence cannot stop.
strangers(Q) -> case sample(Q) of #{users := Users} -> strangers_among(Users); unknown -> [] end.

strangers_among(Users) ->
    [iolist_to_binary(io_lib:format("~0p on ~ts", [Module, node(Pid)]))
        || Pid <- Users, {no, Module} <- [catch erpc:call(node(Pid), rmqcluster_survey, is_stoppable, [Pid], 5000)]].

%% Returns true if the fence stops this consuming process or it ends by itself, and otherwise {no, ModuleOrPid}.
%% An MQTT connection consumes in its own process. A call from another node, such as our mover's, ends by itself.
is_stoppable(Pid) ->
    {Module, _, _} = proc_lib:translate_initial_call(Pid),
    lists:member(Module, [rabbit_channel, rabbit_amqp_session, rabbit_shovel_worker])
        orelse ets:member(connection_created, Pid)
        orelse lists:member(process_info(Pid, initial_call), [undefined, {initial_call, {erpc, execute_call, 4}}])
        orelse {no, case Module of proc_lib -> Pid; _ -> Module end}.

%% Queues

%% Returns a map with these keys for the queue, or `unknown` if it cannot be read:
%% - held: {Id, MillisecondsLeft} for each unacknowledged message that has an expiry
%% - ready: the milliseconds left to each of the next ready messages that has one
%% - delayed_ms: the milliseconds until its last delayed message is due, or 0
%% - users: the processes that consume or hold messages
%% No function of RabbitMQ tells a message's expiry. So this reads the queue's internal state, and checks the result
%% against the queue's own count.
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

%% Samples a classic queue inside its own process, so that its messages are not copied.
%% The result is thrown, because `sys` leaves the state unchanged after an exception.
of_classic(Pid) ->
    try sys:replace_state(Pid, fun(State) -> throw({sample, read_classic(State)}) end, 5000)
    catch error:{callback_failed, _, {throw, {sample, Sample}}} -> Sample end.

read_classic(State) ->
    Backings = [_ | _] = find(vqstate, State),  % There is one for each priority.
    Fields = lists:append([tuple_to_list(Backing) || Backing <- Backings]),
    {Maps, Others} = lists:partition(fun is_map/1, Fields),
    Held = [Status || Map <- Maps, Status <- maps:values(Map), is_tuple(Status), element(1, Status) =:= msg_status],
    true = length(Held) >= rabbit_queue_consumers:unacknowledged_message_count(),
    Now = os:system_time(microsecond),
    Expiring = fun(Statuses) -> [{element(3, Status), (Expiry - Now) div 1000} || Status <- Statuses,
        {message_properties, Expiry, _, _} <- tuple_to_list(Status), is_integer(Expiry)] end,
    #{held => Expiring(Held), ready => [Ms || {_, Ms} <- Expiring(find(msg_status, Others))],
      delayed_ms => 0, users => [User || {{ch, User}, Record} <- get(), is_user(Record)]}.

%% Tells whether this record of a channel has consumers or unacknowledged messages.
is_user(Record) -> element(5, Record) > 0 orelse not lqueue:is_empty(element(4, Record)).

%% Samples a quorum queue. This also runs inside the queue's process, which an exception would crash.
of_quorum(State) -> catch read_quorum(State).

read_quorum(State) ->
    Consumers = rmqcluster_fifo:consumers(State),
    Now = os:system_time(millisecond),
    Expiring = fun(Messages) -> [{rmqcluster_fifo:index(Message), Expiry - Now} || Message <- Messages,
        Expiry <- [rmqcluster_fifo:expiry(Message)], is_integer(Expiry)] end,
    DelayedMs = case rmqcluster_fifo:overview(State) of
        #{last_delayed_at := DueAt} when is_integer(DueAt) -> max(0, DueAt - Now);
        _ -> 0
    end,
    #{held => Expiring([Message || {_, _, Held} <- Consumers, Message <- maps:values(Held)]),
      ready => [Ms || {_, Ms} <- Expiring(rmqcluster_fifo:next(50, State))],
      delayed_ms => DelayedMs, users => [Pid || {_, Pid, _} <- Consumers]}.
