%% Tracks the clients of this broker that would wait for ever after a queue was lost, and disconnects them. The
%% janitor's jobs call it.
%%
%% These are consumers that RabbitMQ has cancelled, which many libraries ignore, and publishers of MQTT 3, which has no
%% negative acknowledgement. Both start over when they connect again. To "free" a client means to disconnect it for that
%% purpose.
-module(rmqcluster_janitor_clients).
-export([new/0, keep_listening/0, note_call/2, free/2, free_after_drain/0, disconnect/1, report/0]).
-export([init/1, handle_event/2, handle_call/2, handle_info/2]).

cancellations_max() -> 50000.
misses_max() -> 50000.
cancellation_seconds() -> 600.  % how long a cancellation is kept if its queue no longer exists
lookups_max() -> 120.  % tries to find a connection, a second apart
answer_ms() -> 60000.  % long, so that a stall or a busy broker does not decide who is disconnected

%% Creates the tables:
%% - `rmqcluster_cancelled`: {{Channel, QueueName}, At} for a consumer whose queue is gone. From RabbitMQ 4.4 on, a
%%   STOMP connection has no channel, and stands for one itself.
%% - `rmqcluster_rejected`: {Connection, At} for an MQTT publisher whose message was rejected.
%% - `rmqcluster_missed`: {{Connection, QueueName, QueuePid}, At, WasDrained} for an MQTT publisher that has sent a
%%   message to a queue that had exited. WasDrained is about that queue's member.
%% - `rmqcluster_closed`: {Connection} for each one that was closed since the last report.
new() ->
    Tables = [rmqcluster_cancelled, rmqcluster_rejected, rmqcluster_missed, rmqcluster_closed],
    [ets:new(Table, [named_table, public]) || Table <- Tables].

%% Installs the event handler and the traces if they are missing, and drops outdated rows. It is called on every tick,
%% since the event manager may restart and a plugin may be enabled later.
keep_listening() ->
    Handler = rmqcluster_janitor_clients,
    lists:member(Handler, gen_event:which_handlers(rabbit_event))
        orelse gen_event:add_sup_handler(rabbit_event, Handler, []),
    trace_rejections(),
    trace_cancellations(),
    Oldest = now_seconds() - cancellation_seconds(),
    [ets:delete(rmqcluster_cancelled, Key) || {{Channel, Name} = Key, At} <- ets:tab2list(rmqcluster_cancelled),
        not is_process_alive(Channel) orelse (At < Oldest andalso not rabbit_amqqueue:exists(Name))],
    [ets:delete(rmqcluster_rejected, Pid) || {Pid, _} <- ets:tab2list(rmqcluster_rejected), not is_process_alive(Pid)].

%% Traces the two functions that show MQTT's misses and rejections. RabbitMQ has no event or counter for a message that
%% it has sent to a queue that had exited, or for an acknowledgement that it withholds. These traces slow down no other
%% function.
trace_rejections() ->
    trace(rabbit_mqtt_sup, {rabbit_mqtt_processor, handle_down, 2}, [{{'DOWN', '_'}, '_', process, '_', noproc}, '_']),
    trace(rabbit_mqtt_sup, {rabbit_mqtt_confirms, reject, 2}, [['_' | '_'], '_']).

%% Traces the function that shows a STOMP subscription ending without a frame from its client. Only a channel has an
%% event for that. The record matches from RabbitMQ 4.4 on, where its last field is the queue's name.
trace_cancellations() ->
    Unexported = tidy_canceled_subscription,  % so xref, which knows only exports, cannot check it
    Subscription = {subscription, '_', '_', '_', '_', {resource, '_', queue, '_'}},
    trace(rabbit_stomp_sup, {rabbit_stomp_processor, Unexported, 4}, ['_', Subscription, undefined, '_']).

%% Has the calls of Function that match Arguments reported to this process, if the plugin with this supervisor runs.
trace(Supervisor, {Module, _, _} = Function, Arguments) ->
    is_pid(whereis(Supervisor))
        andalso code:ensure_loaded(Module) =:= {module, Module}
        andalso erlang:trace_info(Function, meta) =/= {meta, self()}
        andalso erlang:trace_pattern(Function, [{Arguments, [], []}], [{meta, self()}]).

%% Records a connection's traced call as a cancellation, a rejection or a miss, and ignores any other call.
note_call(Connection, {rabbit_stomp_processor, _, [_, {subscription, _, _, _, _, Name}, _, _]}) ->
    note_cancellation(Connection, Name);
note_call(Connection, {rabbit_mqtt_confirms, reject, _}) ->
    ets:insert(rmqcluster_rejected, {Connection, now_seconds()});
note_call(Connection, {_, handle_down, [{{'DOWN', Name}, _, _, QueuePid, _}, _]}) when is_pid(QueuePid) ->
    Key = {Connection, Name, QueuePid},
    ets:info(rmqcluster_missed, size) < misses_max()
        andalso ets:insert_new(rmqcluster_missed, {Key, now_seconds(), unknown})
        andalso spawn(fun() -> ets:update_element(rmqcluster_missed, Key, {3, is_drained(node(QueuePid))}) end);
note_call(_, _) ->
    false.

note_cancellation(Channel, Name) ->
    ets:info(rmqcluster_cancelled, size) < cancellations_max()
        andalso ets:insert(rmqcluster_cancelled, {{Channel, Name}, now_seconds()}).

%% Tells whether Node is in maintenance. It asks that member first, since the metadata here may lag behind, and then
%% this one, since a drained member may have stopped already.
is_drained(Node) ->
    Ask = fun(Member) -> rpc:call(Member, rabbit_maintenance, is_being_drained_local_read, [Node], answer_ms()) end,
    case lists:member(Node, nodes()) andalso Ask(Node) of
        true -> true;
        _ -> Ask(node()) =:= true
    end.

%% Disconnects the consumers that have lost one of these queues and do not consume from its successor, and the MQTT 3
%% publishers that were rejected since SinceSeconds, whichever queue that was for. QueueNames is a map with the names as
%% its keys.
free(QueueNames, SinceSeconds) ->
    Cancelled = [Key || {{_, Name} = Key, _} <- ets:tab2list(rmqcluster_cancelled),
        is_map_key(Name, QueueNames), _ <- ets:take(rmqcluster_cancelled, Key)],
    ByQueue = maps:groups_from_list(fun({_, Name}) -> Name end, fun({Channel, _}) -> Channel end, Cancelled),
    [spawn(fun() -> disconnect(Channels -- consuming_channels(Name)) end) || {Name, Channels} <- maps:to_list(ByQueue)],
    free_publishers([{Pid, SinceSeconds} || {Pid, _} <- ets:tab2list(rmqcluster_rejected)]).

%% Disconnects the publishers that were rejected because a drain had closed a subscriber, once that subscriber's queue
%% is gone. RabbitMQ still routes to such a queue for a moment after it has exited. Without a drain the publisher stays
%% connected, since a disconnection would send its will.
free_after_drain() ->
    OldEnough = now_seconds() - 1,  % the rejection is recorded just after the miss, so wait for it
    Settled = [Miss || {{Connection, Name, QueuePid}, At, WasDrained} = Miss <- ets:tab2list(rmqcluster_missed),
        At < OldEnough, WasDrained =/= unknown,
        not (is_process_alive(Connection) andalso is_routed_to(Name, QueuePid))],
    Drained = lists:sort([{Connection, At} || {{Connection, _, _}, At, true} <- Settled]),
    free_publishers(lists:ukeysort(1, Drained)),  % each connection's first miss counts
    [ets:delete(rmqcluster_missed, Key) || {Key, _, _} <- Settled].

%% Tells whether the metadata still has this process under the queue's name.
is_routed_to(Name, QueuePid) ->
    case rabbit_db_queue:get(Name) of
        {ok, Queue} -> amqqueue:get_pid(Queue) =:= QueuePid;
        {error, not_found} -> false
    end.

%% Takes a list of {Connection, Since}, and disconnects those of MQTT 3 that were rejected since their time.
free_publishers(Publishers) ->
    [close(Connection) || {Pid, Since} <- Publishers, Connection <- tracked(node(), Pid),
        {_, At} <- ets:take(rmqcluster_rejected, Pid), At >= Since,
        {_, Version} <- [protocol_of(Connection)], element(1, Version) < 5].

%% Returns the channels that consume from the queue that has this name now. If that cannot be read it returns [], since
%% a needless disconnection is the smaller harm.
consuming_channels(Name) ->
    try
        {ok, Queue} = rabbit_db_queue:get(Name),
        true = lists:member(amqqueue:qnode(Queue), [node() | nodes()]),
        [element(1, Consumer) || Consumer <- erpc:call(node(), rabbit_amqqueue, consumers, [Queue], answer_ms())]
    catch _:_ -> []
    end.

%% Closes the connections of these processes in the background. Each is a channel or a connection, on any member.
disconnect(Processes) ->
    [spawn(fun() -> close_connection_of(Process, lookups_max()) end) || Process <- lists:usort(Processes)].

%% Closes the connection of a process. RabbitMQ lists a connection only a moment after it has opened, so the lookup is
%% repeated.
close_connection_of(Process, 0) ->
    rmqcluster_janitor:note(trouble, "could not disconnect a client of a removed queue from ~ts", [node(Process)]);
close_connection_of(Process, LookupsLeft) ->
    case try connection_of(Process) catch _:_ -> [] end of
        [Connection] -> close(Connection);
        gone -> ok;
        [] -> timer:sleep(1000), close_connection_of(Process, LookupsLeft - 1)
    end.

%% Returns [Connection] for a channel or a connection, [] if RabbitMQ does not list it yet, or `gone` if it has ended.
connection_of(Process) ->
    Pid = case lookup(node(Process), channel_created, Process) of
        [{_, Properties}] -> proplists:get_value(connection, Properties);
        [] -> Process
    end,
    case erpc:call(node(Process), erlang, is_process_alive, [Process], 10000) of
        true -> tracked(node(Process), Pid);
        false -> gone
    end.

%% Returns RabbitMQ's `tracked_connection` record of a process, as a list of at most one, without a scan. The record's
%% key holds the connection's name, which a later connection may have too, so the process is compared.
tracked(Node, Pid) ->
    [Connection || {_, Properties} <- lookup(Node, connection_created, Pid),
        Connection <- lookup(Node, tracked_connection, {Node, proplists:get_value(name, Properties)}),
        pid_of(Connection) =:= Pid].

lookup(Node, Table, Key) when Node =:= node() -> ets:lookup(Table, Key);
lookup(Node, Table, Key) -> erpc:call(Node, ets, lookup, [Table, Key], 10000).

%% Closes a connection, in a process of its own because a client that hangs would hold up the call.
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

%% Records a consumer that was cancelled because its queue is gone. Only in that case does the event name no user.
handle_event({event, consumer_deleted, [{consumer_tag, _}, {channel, Channel}, {queue, Name}], _, _}, State) ->
    note_cancellation(Channel, Name),
    {ok, State};
handle_event(_, State) -> {ok, State}.
