%% Ends this broker's temporary queues that the cluster no longer knows, and disconnects their clients.
%%
%% Such an orphan gets no message, and nothing tells its consumers. It is judged only by the metadata, so it does not
%% matter who removed it, or when.
-module(rmqcluster_janitor_orphans).
-export([watch/0]).
-import(rmqcluster_janitor, [recorded_pid/1]).

unsettled_ms() -> 120000.  % after a member came; RabbitMQ repeats a deletion that has timed out
call_ms() -> 1000.

watch() ->
    ok = net_kernel:monitor_nodes(true),
    loop(now_ms(), #{}).

%% A member's loss starts no search, as its clients rush in then. Orphans come of a return: this broker learns what the
%% others have removed, or the old queues of the member that is back delete their namesakes.
loop(SettledAt, Known) ->
    PauseMs = case now_ms() < SettledAt of true -> 500; false -> 30000 end,
    Next = await_search(SettledAt, now_ms() + PauseMs),
    {Microseconds, Running} = timer:tc(fun() -> rmqcluster_janitor:attempt(fun() -> search(Known) end, Known) end),
    garbage_collect(),
    timer:sleep(min(5000, Microseconds div 100)),  % with many queues, the search takes a tenth of the time
    loop(Next, Running).

%% Returns when a search is due, with the time from which the cluster counts as settled.
await_search(SettledAt, DueAt) ->
    receive
        {nodeup, _} -> now_ms() + unsettled_ms();
        _NodeDownOrLateReply -> await_search(SettledAt, DueAt)
    after max(0, DueAt - now_ms()) -> SettledAt
    end.

%% Ends the orphans, and returns the queues' processes by their supervisors. Given that result of the last search, it
%% sends no message to a supervisor whose queue is still listed.
search(Known) ->
    Supervisors = [Supervisor || VHost <- rabbit_vhost:list_names(), Queues <- queue_supervisor(VHost),
        Supervisor <- children(Queues)],
    Listed = maps:from_keys(rmqcluster_janitor:select_queues(node(), '$1'), true),
    ProcessesOf = fun(Supervisor) ->
        case Known of
            #{Supervisor := [Pid]} when is_map_key(Pid, Listed) -> [Pid];
            _ -> children(Supervisor)
        end
    end,
    Running = maps:from_list([{Supervisor, ProcessesOf(Supervisor)} || Supervisor <- Supervisors]),
    end_orphans([Pid || Pids <- maps:values(Running), Pid <- Pids, not is_map_key(Pid, Listed)]),
    Running.

%% A queue that answers with its backing queue has written its record, and the fence makes that record visible here.
end_orphans(Unlisted) ->
    Suspects = [Suspect || Pid <- Unlisted, Suspect <- if_temporary(Pid)],
    IsCurrent = Suspects =/= [] andalso rabbit_khepri:fence(5000) =:= ok,
    Outcomes = [end_orphan(Queue, Channels) || IsCurrent, Queue <- Suspects,
        recorded_pid(Queue) =/= amqqueue:get_pid(Queue), {ok, Channels} <- [consuming_channels(Queue)]],
    Count = length([Outcome || Outcome <- Outcomes, Outcome =:= ended]),
    Text = "ended ~b of its temporary queues, which the cluster had removed, and disconnected their clients",
    Count > 0 andalso rmqcluster_janitor:note(cleanup, Text, [Count]).

%% A queue that does not say who consumes from it is left for the next search.
consuming_channels(Queue) ->
    try gen_server:call(amqqueue:get_pid(Queue), consumers, call_ms()) of
        Consumers -> {ok, [element(1, Consumer) || Consumer <- Consumers]}
    catch exit:_ -> unknown
    end.

queue_supervisor(VHost) ->
    [Pid || {ok, VHostSupervisor} <- [rabbit_vhost_sup_sup:get_vhost_sup(VHost)],
        {rabbit_amqqueue_sup_sup, Pid, _, _} <- ask(VHostSupervisor, which_children), is_pid(Pid)].

children(Supervisor) -> [Pid || {_, Pid, _, _} <- ask(Supervisor, which_children), is_pid(Pid)].

%% The queue as its own process knows it. Its state begins with that record.
if_temporary(Pid) ->
    try sys:get_state(Pid, call_ms()) of
        Server ->
            [State] = [Field || Field <- tuple_to_list(Server), is_tuple(Field), element(1, Field) =:= q],
            HasStarted = lists:member(application:get_env(rabbit, backing_queue_module, none), tuple_to_list(State)),
            [Queue || HasStarted, Queue <- [element(2, State)], rmqcluster_janitor:is_temporary(Queue)]
    catch exit:_ -> []
    end.

%% It is shut down first. Left without consumers, it would delete whichever queue has its name by now.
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

%% They would keep a new queue of this name from starting here.
erase_files(Queue) ->
    rmqcluster_janitor:attempt(fun() ->
        case recorded_pid(Queue) of
            Successor when is_pid(Successor), node(Successor) =:= node() -> ok;
            _ -> rabbit_classic_queue:delete_crashed_in_backing_queue(Queue)
        end
    end, ok).

disconnect(Queue, Channels) ->
    Owners = [Owner || Owner <- [amqqueue:get_exclusive_owner(Queue)], is_pid(Owner)],
    rmqcluster_janitor_clients:disconnect(Owners ++ Channels),
    ended.

ask(Process, Request) ->
    try gen_server:call(Process, Request, call_ms()) catch exit:_ -> [] end.

now_ms() -> erlang:monotonic_time(millisecond).
