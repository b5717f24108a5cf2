%% A job of the janitor: ends orphans, and disconnects their clients. An orphan is a temporary queue that still runs on
%% this broker although the cluster has removed its record.
%%
%% It gets no more messages, and nothing tells its consumers so. Orphans are recognised by the metadata alone, so it
%% does not matter who removed them, or when.
-module(rmqcluster_janitor_orphans).
-export([watch/0]).
-import(rmqcluster_janitor, [recorded_pid/1]).

unsettled_ms() -> 120000.  % how long after a member's return: RabbitMQ repeats a deletion that has timed out
call_ms() -> 1000.

watch() ->
    ok = net_kernel:monitor_nodes(true),
    loop(now_ms(), #{}).

%% Searches twice a second until SettledAt, which is a while after a member has returned, and otherwise every 30 s.
%% Orphans result from a return: this broker learns what the others have removed, or the old queues of the returning
%% member delete the records of new ones with their names. A member's loss starts no search, because its clients are
%% reconnecting just then.
loop(SettledAt, LastFound) ->
    PauseMs = case now_ms() < SettledAt of true -> 500; false -> 30000 end,
    NextSettledAt = await_search(SettledAt, now_ms() + PauseMs),
    {Microseconds, Running} = timer:tc(fun() ->
        rmqcluster_janitor:attempt(fun() -> search(LastFound) end, LastFound) end),
    garbage_collect(),
    timer:sleep(min(5000, Microseconds div 100)),  % pause so that searching takes about a tenth of the time
    loop(NextSettledAt, Running).

%% Waits until a search is due or a member connects, and returns the time from which the cluster counts as settled.
await_search(SettledAt, DueAt) ->
    receive
        {nodeup, _} -> now_ms() + unsettled_ms();
        _NodeDownOrLateReply -> await_search(SettledAt, DueAt)
    after max(0, DueAt - now_ms()) -> SettledAt
    end.

%% Ends the orphans, and returns a map from each queue's Erlang supervisor to its processes. LastFound is that map from
%% the previous search. It saves asking a supervisor whose queue the metadata still lists.
search(LastFound) ->
    Supervisors = [Supervisor || VHost <- rabbit_vhost:list_names(), QueuesSupervisor <- queue_supervisor(VHost),
        Supervisor <- children(QueuesSupervisor)],
    Listed = maps:from_keys(rmqcluster_janitor:select_queues(node(), '$1'), true),
    ProcessesOf = fun(Supervisor) ->
        case LastFound of
            #{Supervisor := [Pid]} when is_map_key(Pid, Listed) -> [Pid];
            _ -> children(Supervisor)
        end
    end,
    Running = maps:from_list([{Supervisor, ProcessesOf(Supervisor)} || Supervisor <- Supervisors]),
    end_orphans([Pid || Pids <- maps:values(Running), Pid <- Pids, not is_map_key(Pid, Listed)]),
    Running.

%% Takes the queue processes that the cache of the metadata does not list, and ends those that really are orphans.
%% A new queue is not mistaken for one: once it has its backing queue it has written its record, and Khepri's fence
%% makes that write visible here.
end_orphans(Unlisted) ->
    Suspects = [Suspect || Pid <- Unlisted, Suspect <- if_temporary(Pid)],
    IsCurrent = Suspects =/= [] andalso rabbit_khepri:fence(5000) =:= ok,
    Outcomes = [end_orphan(Queue, Channels) || IsCurrent, Queue <- Suspects,
        recorded_pid(Queue) =/= amqqueue:get_pid(Queue), {ok, Channels} <- [consuming_channels(Queue)]],
    Count = length([Outcome || Outcome <- Outcomes, Outcome =:= ended]),
    Text = "ended ~b of its temporary queues, which the cluster had removed, and disconnected their clients",
    Count > 0 andalso rmqcluster_janitor:note(cleanup, Text, [Count]).

%% Returns {ok, Channels}, or `unknown` if the queue does not answer. It is then left for the next search.
consuming_channels(Queue) ->
    try gen_server:call(amqqueue:get_pid(Queue), consumers, call_ms()) of
        Consumers -> {ok, [element(1, Consumer) || Consumer <- Consumers]}
    catch exit:_ -> unknown
    end.

%% Returns the Erlang supervisor above a vhost's classic queues, as a list of at most one.
queue_supervisor(VHost) ->
    [Pid || {ok, VHostSupervisor} <- [rabbit_vhost_sup_sup:get_vhost_sup(VHost)],
        {rabbit_amqqueue_sup_sup, Pid, _, _} <- ask(VHostSupervisor, which_children), is_pid(Pid)].

children(Supervisor) -> [Pid || {_, Pid, _, _} <- ask(Supervisor, which_children), is_pid(Pid)].

%% Returns [Queue] if this process is a temporary queue that has finished starting, and [] otherwise. Queue is the
%% record as the process itself knows it, which is the first field of its state.
if_temporary(Pid) ->
    try sys:get_state(Pid, call_ms()) of
        Server ->
            [State] = [Field || Field <- tuple_to_list(Server), is_tuple(Field), element(1, Field) =:= q],
            HasStarted = lists:member(application:get_env(rabbit, backing_queue_module, none), tuple_to_list(State)),
            [Queue || HasStarted, Queue <- [element(2, State)], rmqcluster_janitor:is_temporary(Queue)]
    catch exit:_ -> []
    end.

%% Purges and stops an orphan, and disconnects its clients. Returns `ended`, unless it was being deleted anyway.
%% It is stopped first: if it lost its consumers while running, it would delete whichever queue has its name by now.
end_orphan(Queue, Channels) ->
    Pid = amqqueue:get_pid(Queue),
    ask(Pid, purge),
    Monitor = monitor(process, Pid),
    exit(Pid, {shutdown, orphaned}),
    receive
        {'DOWN', Monitor, _, _, {shutdown, orphaned}} -> erase_files(Queue), disconnect(Queue, Channels);
        {'DOWN', Monitor, _, _, _} -> ok  % it was being deleted anyway
    after call_ms() ->
        demonitor(Monitor, [flush]),
        disconnect(Queue, Channels)
    end.

%% Deletes an orphan's files, which would keep a new queue of this name from starting here. If such a queue already runs
%% here, they are its files and stay.
erase_files(Queue) ->
    rmqcluster_janitor:attempt(fun() ->
        case recorded_pid(Queue) of
            Successor when is_pid(Successor), node(Successor) =:= node() -> ok;
            _ -> rabbit_classic_queue:delete_crashed_in_backing_queue(Queue)
        end
    end, ok).

%% Disconnects the queue's consumers and its exclusive owner.
disconnect(Queue, Channels) ->
    Owners = [Owner || Owner <- [amqqueue:get_exclusive_owner(Queue)], is_pid(Owner)],
    rmqcluster_janitor_clients:disconnect(Owners ++ Channels),
    ended.

%% Calls a gen_server, and returns [] if it does not answer.
ask(Process, Request) ->
    try gen_server:call(Process, Request, call_ms()) catch exit:_ -> [] end.

now_ms() -> erlang:monotonic_time(millisecond).
