%% Notes the clients of this broker that wait for ever after a queue was lost, and disconnects them.
%%
%% These are consumers that RabbitMQ has cancelled, which many libraries ignore, and publishers of MQTT 3, which has no
%% negative acknowledgement. Both start over when they connect again.
-module(rmqcluster_janitor_clients).
-export([new/0, keep_listening/0, note_call/2, free/2, free_after_drain/0, disconnect/1, report/0]).
-export([init/1, handle_event/2, handle_call/2, handle_info/2]).

cancellations_max() -> 50000.
misses_max() -> 50000.
cancellation_seconds() -> 600.  % of a queue that no longer exists
lookups_max() -> 120.  % of a connection, a second apart
answer_ms() -> 60000.  % a stall or a busy broker must not decide who is disconnected

new() ->
    Tables = [rmqcluster_cancelled, rmqcluster_rejected, rmqcluster_missed, rmqcluster_closed],
    [ets:new(Table, [named_table, public]) || Table <- Tables].

%% Called again and again, since the event manager may restart and the MQTT plugin may be enabled later.
keep_listening() ->
    Handler = rmqcluster_janitor_clients,
    lists:member(Handler, gen_event:which_handlers(rabbit_event))
        orelse gen_event:add_sup_handler(rabbit_event, Handler, []),
    trace_rejections(),
    Oldest = now_seconds() - cancellation_seconds(),
    [ets:delete(rmqcluster_cancelled, Key) || {{Channel, Name} = Key, At} <- ets:tab2list(rmqcluster_cancelled),
        not is_process_alive(Channel) orelse (At < Oldest andalso not rabbit_amqqueue:exists(Name))],
    [ets:delete(rmqcluster_rejected, Pid) || {Pid, _} <- ets:tab2list(rmqcluster_rejected), not is_process_alive(Pid)].

%% RabbitMQ has no event or counter for an acknowledgement that it withholds, or for a message that it has sent to a
%% queue that had exited. These traces slow no other function.
trace_rejections() ->
    trace_mqtt({rabbit_mqtt_processor, handle_down, 2}, [{{'DOWN', '_'}, '_', process, '_', noproc}, '_']),
    trace_mqtt({rabbit_mqtt_confirms, reject, 2}, [['_' | '_'], '_']).

trace_mqtt({Module, _, _} = Function, Arguments) ->
    is_pid(whereis(rabbit_mqtt_sup))
        andalso code:ensure_loaded(Module) =:= {module, Module}
        andalso erlang:trace_info(Function, meta) =/= {meta, self()}
        andalso erlang:trace_pattern(Function, [{Arguments, [], []}], [{meta, self()}]).

%% Notes a traced call of an MQTT connection, and ignores any other.
note_call(Connection, {rabbit_mqtt_confirms, reject, _}) ->
    ets:insert(rmqcluster_rejected, {Connection, now_seconds()});
note_call(Connection, {_, handle_down, [{{'DOWN', Name}, _, _, QueuePid, _}, _]}) when is_pid(QueuePid) ->
    Key = {Connection, Name, QueuePid},
    ets:info(rmqcluster_missed, size) < misses_max()
        andalso ets:insert_new(rmqcluster_missed, {Key, now_seconds(), unknown})
        andalso spawn(fun() -> ets:update_element(rmqcluster_missed, Key, {3, is_drained(node(QueuePid))}) end);
note_call(_, _) ->
    false.

%% Asks that member itself, since the metadata here may lag behind. A drained one may have stopped already.
is_drained(Node) ->
    Ask = fun(Member) -> rpc:call(Member, rabbit_maintenance, is_being_drained_local_read, [Node], answer_ms()) end,
    case lists:member(Node, nodes()) andalso Ask(Node) of
        true -> true;
        _ -> Ask(node()) =:= true
    end.

%% Disconnects the consumers that have lost one of these queues, and the publishers that were refused since that time.
free(QueueNames, SinceSeconds) ->
    Cancelled = [Key || {{_, Name} = Key, _} <- ets:tab2list(rmqcluster_cancelled),
        is_map_key(Name, QueueNames), _ <- ets:take(rmqcluster_cancelled, Key)],
    ByQueue = maps:groups_from_list(fun({_, Name}) -> Name end, fun({Channel, _}) -> Channel end, Cancelled),
    [spawn(fun() -> disconnect(Channels -- consuming_channels(Name)) end) || {Name, Channels} <- maps:to_list(ByQueue)],
    free_publishers([{Pid, SinceSeconds} || {Pid, _} <- ets:tab2list(rmqcluster_rejected)]).

%% Disconnects the publishers that were refused because a drain had closed a subscriber, once its queue is gone.
%% RabbitMQ routes to such a queue for a moment after it has exited. Without a drain, nobody's will is sent for that.
free_after_drain() ->
    Before = now_seconds() - 1,  % the rejection is noted just after the miss
    Over = [Miss || {{Connection, Name, QueuePid}, At, WasDrained} = Miss <- ets:tab2list(rmqcluster_missed),
        At < Before, WasDrained =/= unknown, not (is_process_alive(Connection) andalso is_routed_to(Name, QueuePid))],
    Drained = lists:sort([{Connection, At} || {{Connection, _, _}, At, true} <- Over]),
    free_publishers(lists:ukeysort(1, Drained)),  % each connection's first miss counts
    [ets:delete(rmqcluster_missed, Key) || {Key, _, _} <- Over].

is_routed_to(Name, QueuePid) ->
    case rabbit_db_queue:get(Name) of
        {ok, Queue} -> amqqueue:get_pid(Queue) =:= QueuePid;
        {error, not_found} -> false
    end.

%% Takes a time for each connection, and disconnects those of MQTT 3 that were refused since.
free_publishers(Publishers) ->
    [close(Connection) || {Pid, Since} <- Publishers, Connection <- tracked(node(), Pid),
        {_, At} <- ets:take(rmqcluster_rejected, Pid), At >= Since,
        {_, Version} <- [protocol_of(Connection)], element(1, Version) < 5].

%% The channels that consume from the queue that has this name now. In doubt there are none, since a needless
%% disconnection is the smaller harm.
consuming_channels(Name) ->
    try
        {ok, Queue} = rabbit_db_queue:get(Name),
        true = lists:member(amqqueue:qnode(Queue), [node() | nodes()]),
        [element(1, Consumer) || Consumer <- erpc:call(node(), rabbit_amqqueue, consumers, [Queue], answer_ms())]
    catch _:_ -> []
    end.

%% Takes channels or connections, of any member.
disconnect(Processes) ->
    [spawn(fun() -> close_connection_of(Process, lookups_max()) end) || Process <- lists:usort(Processes)].

close_connection_of(Process, 0) ->
    rmqcluster_janitor:note(trouble, "could not disconnect a client of a removed queue from ~ts", [node(Process)]);
close_connection_of(Process, LookupsLeft) ->
    case try connection_of(Process) catch _:_ -> [] end of
        [Connection] -> close(Connection);
        gone -> ok;
        [] -> timer:sleep(1000), close_connection_of(Process, LookupsLeft - 1)
    end.

%% RabbitMQ lists a connection only a moment after it has opened.
connection_of(Process) ->
    Pid = case lookup(node(Process), channel_created, Process) of
        [{_, Properties}] -> proplists:get_value(connection, Properties);
        [] -> Process
    end,
    case erpc:call(node(Process), erlang, is_process_alive, [Process], 10000) of
        true -> tracked(node(Process), Pid);
        false -> gone
    end.

%% Finds a connection's record without a scan. Its key has the connection's name, which a later one may have too.
tracked(Node, Pid) ->
    [Connection || {_, Properties} <- lookup(Node, connection_created, Pid),
        Connection <- lookup(Node, tracked_connection, {Node, proplists:get_value(name, Properties)}),
        pid_of(Connection) =:= Pid].

lookup(Node, Table, Key) when Node =:= node() -> ets:lookup(Table, Key);
lookup(Node, Table, Key) -> erpc:call(Node, ets, lookup, [Table, Key], 10000).

%% In a process of its own, since a client that hangs holds up the call.
close(Connection) ->
    Reason = "a queue that this connection uses was lost with its cluster member: connect and declare again",
    ets:insert(rmqcluster_closed, {pid_of(Connection)}),
    spawn(rabbit_connection_tracking, close_connections, [[Connection], Reason, 0]).

%% Notes for the history how many connections were closed since the last call.
report() ->
    Count = length([Pid || {Pid} <- ets:tab2list(rmqcluster_closed), _ <- ets:take(rmqcluster_closed, Pid)]),
    Text = "disconnected ~b of the clients, since a queue that they used was lost",
    Count > 0 andalso rmqcluster_janitor:note(disconnect, Text, [Count]).

%% Fields of RabbitMQ's `tracked_connection`.
pid_of(Connection) -> element(6, Connection).
protocol_of(Connection) -> element(7, Connection).

now_seconds() -> erlang:monotonic_time(second).

%% The event handler, which runs in RabbitMQ's event manager.

init([]) -> {ok, none}.
handle_call(_, State) -> {ok, ok, State}.
handle_info(_, State) -> {ok, State}.

%% Only a channel whose queue is gone names no user.
handle_event({event, consumer_deleted, [{consumer_tag, _}, {channel, Channel}, {queue, Name}], _, _}, State) ->
    ets:info(rmqcluster_cancelled, size) < cancellations_max()
        andalso ets:insert(rmqcluster_cancelled, {{Channel, Name}, now_seconds()}),
    {ok, State};
handle_event(_, State) -> {ok, State}.
