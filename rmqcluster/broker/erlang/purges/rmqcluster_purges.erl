%% The detector: a process in each broker that records the *losses*, which are the purges and deletions of queues that
%% held messages. It tells the other brokers' detectors of each, so that a loss outlives the broker that saw it.
%%
%% RabbitMQ has no event for a purge, and its event for a deletion lacks the count. So the functions that every protocol
%% ends in are traced. A meta trace only sends a message when one of those is called, delays no caller, and ends with
%% this process. The detector is linked to nothing, and never waits for another process.
-module(rmqcluster_purges).
-export([ensure/1, since/1, last_purge/1]).

tick_ms() -> 10000.
answer_ms() -> 2000.
short_life_ms() -> 60000.  % a queue that is deleted sooner after its declaration counts only if its loss is large
declared_max() -> 100000.
kept_ms() -> 24 * 3600 * 1000.
kept_min() -> 500.  % the list is cut to this length whenever it has doubled
kept_per_queue() -> 5.
searched_entries() -> 2000.  % how far back a log is searched for a purge that has just returned
queue_types() -> [rabbit_classic_queue, rabbit_quorum_queue, rabbit_stream_queue].

%% Starts the detector unless it runs. Large is the number of messages from which a loss is large.
ensure(Large) ->
    whereis(rmqcluster_purges) =:= undefined andalso register(rmqcluster_purges, spawn(fun() -> start(Large) end)),
    ok.

%% Returns the losses that this broker has learnt of after the one with this serial number, in that order. The numbers
%% rise throughout a boot. Fails unless the detector runs.
since(Serial) ->
    Rows = ets:select(rmqcluster_losses, [{{'_', '$1', '$2'}, [{'>', '$1', Serial}], [{{'$1', '$2'}}]}]),
    [Loss#{serial => Number} || {Number, Loss} <- lists:sort(Rows)].

%% The state has these fields:
%% - `accounts`: by process, the account for which it is about to purge.
%% - `calls`: by process, the purge or deletion that has not returned yet, as {Loss, what `count_of` says, examiner}.
%% - `declared`: by name, when a queue was created through this broker, if that was lately.
%% - `peers`: the nodes whose losses were asked for since they connected.
start(Large) ->
    group_leader(whereis(init), self()),  % the caller's group leader ends with the call
    ets:new(rmqcluster_losses, [named_table]),
    self() ! tick,
    loop(#{large => Large, accounts => #{}, calls => #{}, declared => #{}, peers => []}).

%% A message that this RabbitMQ has shaped in an unknown way is dropped.
loop(State) -> receive Message -> loop(try handle(Message, State) catch _:_ -> State end) end.

handle(tick, #{accounts := Accounts, calls := Calls, declared := Declared, peers := Peers} = State) ->
    erlang:send_after(tick_ms(), self(), tick),
    rabbit_boot_state:get() =:= ready andalso keep_tracing(),
    Nodes = nodes(),
    [spawn(fun() -> fetch_from(Node) end) || Node <- Nodes -- Peers],
    Now = os:system_time(millisecond),
    ets:select_delete(rmqcluster_losses, [{{'_', '_', #{at_ms => '$1'}}, [{'<', '$1', Now - kept_ms()}], [true]}]),
    IsAlive = fun(Pid, _) -> is_process_alive(Pid) end,
    State#{accounts := maps:filter(IsAlive, Accounts), calls := maps:filter(IsAlive, Calls), peers := Nodes,
           declared := maps:filter(fun(_, At) -> Now - At < short_life_ms() end, Declared)};
handle({trace_ts, Pid, call, Call, Stamp}, State) ->
    %% The stamp is by Erlang's clock, which may have drifted from the host's.
    {Megaseconds, Seconds, Microseconds} = Stamp,
    AgeMs = erlang:system_time(millisecond) - ((Megaseconds * 1000000 + Seconds) * 1000 + Microseconds div 1000),
    called(Pid, Call, os:system_time(millisecond) - max(0, AgeMs), State);
handle({trace_ts, Pid, _ReturnOrException, _, Result, _}, #{calls := Calls} = State) ->
    {{Loss, Count, Examiner}, OtherCalls} = maps:take(Pid, Calls),
    Examiner ! case {Result, Count} of
        {{ok, _}, none} -> {lost, Loss#{messages => null}};
        {{ok, 0}, unreliable} -> {lost, Loss#{messages => null}};
        {{ok, Messages}, _} when is_integer(Messages), Messages > 0 -> {lost, Loss#{messages => Messages}};
        _ -> nothing_lost
    end,
    State#{calls := OtherCalls};
handle({examined, Loss}, State) -> report(Loss, State), State;
handle({losses, Losses}, State) -> lists:foreach(fun keep/1, Losses), State.

%% Sets the traces that are missing. It is done on every tick, since an operator's tracing tool may clear them.
%% A function that this RabbitMQ lacks is left out, so that its losses go unseen or have no account.
keep_tracing() ->
    Positions = maps:from_list(lists:zip(amqqueue:fields(), lists:seq(2, length(amqqueue:fields()) + 1))),
    Lasts = [{'=:=', {element, map_get(auto_delete, Positions), '$1'}, false},
             {'=:=', {element, map_get(exclusive_owner, Positions), '$1'}, none}],
    trace(rabbit_queue_type, declare, ['$1', '_'], Lasts, []),
    [trace(Type, Function, Arguments, Lasts, [{exception_trace}])
        || Type <- queue_types(), {Function, Arguments} <- [{purge, ['$1']}, {delete, ['$1', '_', '_', '_']}]],
    %% Only these callers know who purges: AMQP 0-9-1 and the management API, AMQP 1.0, and rabbitmqctl.
    trace(rabbit_channel, handle_method, ['$1', '_', '_', '_', '_', '_'],
          [{'=:=', {element, 1, '$1'}, 'queue.purge'}], []),
    Unexported = handle_http_req,  % so xref, which knows only exports, cannot check it
    trace(rabbit_amqp_management, Unexported,
          [<<"DELETE">>, [<<"queues">>, '_', <<"messages">>], '_', '_', '_', '_', '_', '_'], [], []),
    trace(rabbit_amqqueue, purge, ['_'], [], []).

trace(Module, Name, Arguments, Conditions, Actions) ->
    Function = {Module, Name, length(Arguments)},
    code:ensure_loaded(Module) =:= {module, Module}
        andalso is_untraced(erlang:trace_info(Function, meta))
        andalso erlang:trace_pattern(Function, [{Arguments, Conditions, Actions}], [{meta, self()}]).

%% A function has only one meta tracer, and another's is left alone. One that has died is listed until the next call.
is_untraced({meta, Tracer}) when is_pid(Tracer) -> not is_process_alive(Tracer);
is_untraced({meta, Tracer}) -> Tracer =:= false orelse Tracer =:= [].

%% Notes a traced call that began at the Unix time At, in milliseconds.
called(_, {_, declare, [Queue, _]}, At, #{declared := Declared} = State) ->
    true = map_size(Declared) < declared_max(),
    State#{declared := Declared#{named(Queue) => At}};
called(Pid, {_, handle_method, [_, _, _, _, _, User]}, _, State) -> purges_for(Pid, element(2, User), State);
called(Pid, {_, handle_http_req, [_, _, _, _, _, User, _, _]}, _, State) -> purges_for(Pid, element(2, User), State);
called(Pid, {rabbit_amqqueue, purge, _}, _, State) -> purges_for(Pid, <<"rabbitmqctl">>, State);
called(Pid, {_, purge, [Queue]}, At, #{accounts := Accounts, calls := Calls} = State) ->
    Loss = loss(purge, Queue, maps:get(Pid, Accounts, <<>>), At),
    State#{accounts := maps:remove(Pid, Accounts), calls := Calls#{Pid => {Loss, reliable, examiner(purge, Queue)}}};
called(Pid, {Type, delete, [Queue, _, _, Account]}, At, #{calls := Calls} = State) ->
    Loss = loss(deletion, Queue, Account, At),
    State#{calls := Calls#{Pid => {Loss, count_of(Type, Queue), examiner(deletion, Queue)}}}.

purges_for(Pid, Account, #{accounts := Accounts} = State) -> State#{accounts := Accounts#{Pid => Account}}.

loss(Kind, Queue, Account, At) ->
    {VHost, Name} = named(Queue),
    Id = string:lowercase(binary:encode_hex(rand:bytes(8))),
    #{id => Id, kind => Kind, at_ms => At, vhost => VHost, queue => Name, account => account(Account),
      node => atom_to_binary(node()), is_classic => amqqueue:get_type(Queue) =:= rabbit_classic_queue}.

named(Queue) ->
    {resource, VHost, queue, Name} = amqqueue:get_name(Queue),
    {text(VHost), text(Name)}.

account(Name) when Name =:= <<"rmq-cli">>; Name =:= "cli_user"; Name =:= <<"cli_user">>; Name =:= <<"cli-user">> ->
    <<"rabbitmqctl">>;
account(Name) when is_binary(Name) -> text(Name);
account(_) -> <<>>.

%% Converts a name to valid UTF-8. It is copied, since it may be part of a large frame.
text(Bytes) ->
    Copy = binary:copy(Bytes),
    case unicode:characters_to_binary(Copy) of Copy -> Copy; _ -> unicode:characters_to_binary(Copy, latin1) end.

%% Tells what the count that a deletion returns is worth. RabbitMQ returns 0 for a queue that it cannot ask, and for
%% every stream.
count_of(rabbit_stream_queue, _) -> none;
count_of(_, Queue) ->
    case lists:member(amqqueue:qnode(Queue), [node() | nodes()]) of true -> reliable; false -> unreliable end.

%% Starts a process that asks about the queue while that exists, and completes the loss once the call has returned.
%% A backup is put in order with the loss by `replicas` and `index`. What cannot be found out is left out.
examiner(Kind, Queue) ->
    spawn(fun() ->
        Type = amqqueue:get_type(Queue),
        End = try end_of_log(Kind, Type, Queue) catch _:_ -> #{} end,
        Facts = try facts(Type, Queue) catch _:_ -> #{} end,
        receive
            {lost, Loss} ->
                Place = try maps:merge(End, place(Kind, Type, Queue)) catch _:_ -> #{} end,
                rmqcluster_purges ! {examined, maps:merge(Loss, maps:merge(Facts, Place))};
            nothing_lost -> ok
        after kept_ms() -> ok
        end
    end).

%% The ids of the replicas are those that a cut gives them. A stream's count is from its leader's last statistics.
facts(rabbit_stream_queue, Queue) ->
    Lookup = [queue_coarse_metrics, amqqueue:get_name(Queue), 2],
    Messages = try erpc:call(amqqueue:qnode(Queue), ets, lookup_element, Lookup, answer_ms()) catch _:_ -> null end,
    Streams = [unicode:characters_to_binary(Name) || #{name := Name} <- [amqqueue:get_type_state(Queue)]],
    #{messages => Messages, replicas => lists:map(fun erlang:crc32/1, Streams)};
facts(rabbit_quorum_queue, Queue) ->
    Ids = case amqqueue:get_type_state(Queue) of
        #{nodes := #{} = ByNode} -> maps:values(ByNode);  % since RabbitMQ 4.3
        #{nodes := Nodes} ->
            Running = [Node || Node <- Nodes, lists:member(Node, [node() | nodes()])],
            Arguments = [quorum_queues, rmqcluster_ra:name(Queue)],
            [Id || {ok, Id} <- erpc:multicall(Running, ra_directory, uid_of, Arguments, answer_ms())]
    end,
    #{replicas => [erlang:crc32(Id) || Id <- Ids, is_binary(Id)]};
facts(_, _) -> #{}.

%% A deletion takes the log with it, so this has to be asked first.
end_of_log(deletion, rabbit_quorum_queue, Queue) ->
    {_, Node} = Leader = amqqueue:get_pid(Queue),
    #{state := leader, last_index := Index} = erpc:call(Node, ra, key_metrics, [Leader], answer_ms()),
    #{index => Index + 1};
end_of_log(_, _, _) -> #{}.

place(purge, rabbit_quorum_queue, Queue) ->
    {ok, _, {Name, Node}} = ra:members(amqqueue:get_pid(Queue), answer_ms()),
    #{index => erpc:call(Node, rmqcluster_purges, last_purge, [Name], answer_ms())};
place(_, _, _) -> #{}.

%% Returns the index of the last purge in the log of this broker's replica, or else one a little higher. A purge may
%% cause a snapshot, so this takes the last entry that is a purge or has left the memory.
last_purge(RaName) ->
    rmqcluster_ra:inside(RaName, answer_ms(), fun(_, #{last_applied := Applied, log := Log}, _) ->
        IsPurge = fun(_, _, {'$usr', _, Command, _}) -> Command =:= {purge}; (_, _, _) -> false end,
        Indexes = lists:seq(max(1, Applied - searched_entries()), Applied),
        {read_plan, _, InMemory, _} = ra_log:partial_read(Indexes, Log, IsPurge),
        lists:max([Index || Index <- Indexes, maps:get(Index, InMemory, true)])
    end).

%% Keeps a loss and tells the other brokers of it, unless it is part of the normal course of things.
%% What a site deletes while it becomes or is the standby is a copy of what the serving site has.
report(Loss, State) ->
    IsCopy = lists:member(persistent_term:get('rmqcluster_site_phase', serving), [emptying, standby]),
    IsCopy orelse is_routine(Loss, State) orelse begin
        keep(Loss),
        [erlang:send({rmqcluster_purges, Node}, {losses, [Loss]}, [noconnect, nosuspend]) || Node <- nodes()]
    end.

is_routine(#{messages := 0}, _) -> true;
is_routine(#{kind := purge}, _) -> false;
is_routine(#{account := <<"expired">>}, _) -> true;  % RabbitMQ's name for x-expires
is_routine(#{account := <<"rmqcluster">>, messages := null}, _) -> true;  % a conversion deletes only what is empty
is_routine(#{queue := <<"mqtt-subscription-", _/binary>>}, _) -> true;  % a clean session ends the previous one
is_routine(#{vhost := VHost, queue := Name, messages := Messages, at_ms := At}, #{declared := Declared} = State) ->
    IsLarge = is_integer(Messages) andalso Messages >= map_get(large, State),
    not IsLarge andalso At - maps:get({VHost, Name}, Declared, 0) < short_life_ms().

fetch_from(Node) -> catch (rmqcluster_purges ! {losses, erpc:call(Node, rmqcluster_purges, since, [0], answer_ms())}).

keep(#{id := Id} = Loss) ->
    ets:insert_new(rmqcluster_losses, {Id, erlang:unique_integer([positive, monotonic]), Loss}),
    ets:info(rmqcluster_losses, size) >= 2 * kept_min() andalso cut_list().

%% Keeps the largest losses of each queue and of each account in turn. So neither a queue that is purged all day nor an
%% account that deletes thousands can push out the loss of another.
cut_list() ->
    Losses = [Loss || {_, _, Loss} <- ets:tab2list(rmqcluster_losses)],
    OfQueues = [Loss || {Rank, Loss} <- ranked([account, vhost, queue], Losses), Rank =< kept_per_queue()],
    Kept = [Loss || {_, Loss} <- lists:sublist(lists:keysort(1, ranked([account], OfQueues)), kept_min())],
    [ets:delete(rmqcluster_losses, Id) || #{id := Id} <- Losses -- Kept].

%% Returns {Rank, Loss} for each loss. The rank is 1 for the largest of those that agree in Fields, or the latest of
%% equals. An unknown count, `null`, sorts above all numbers.
ranked(Fields, Losses) ->
    Ascending = lists:sort([{Messages, At, Loss} || #{messages := Messages, at_ms := At} = Loss <- Losses]),
    Rank = fun({_, _, Loss}, Counts) ->
        Group = maps:with(Fields, Loss),
        Count = maps:get(Group, Counts, 0) + 1,
        {{Count, Loss}, Counts#{Group => Count}}
    end,
    element(1, lists:mapfoldl(Rank, #{}, lists:reverse(Ascending))).
