%% The janitor: a process in each broker that keeps a lost member's temporary queues from blocking clients, and looks
%% after the broker and its links. It needs neither Redis, nor the lease holder, nor its own supervisor.
%%
%% It runs these jobs, each a process with a module `rmqcluster_janitor_JOB`, and restarts any that has ended.
%% For each other member:
%% - `peer` removes that member's temporary queues when it is lost.
%% - `link` drops the link to it when its broker is frozen.
%% - `backlog` lets it keep its queue leaders while its link is only slow.
%% For each member, this one included:
%% - `leaders` reminds this broker's channels of the quorum queues that it leads.
%% For this broker:
%% - `demand` finds out which queues of an unreachable member its clients need.
%% - `orphans` ends its own temporary queues once other members have removed them.
%% - `namesakes` protects the durable queues that have taken the name of a removed queue.
%% - `raft` ends the broker if its Raft systems crash.
%% - `sockets` finds the connections that were closed while it was cut off.
%% - `window` keeps its deep quorum queues from flooding a member that catches up.
%% - `intake` keeps it from catching up faster than it can flush.
%%
%% This module also has the functions that the jobs share.
-module(rmqcluster_janitor).
-export([ensure/3, removes_queues/0, removes_unreachable/0, is_temporary/1, looked_after/1, recorded_pid/1, attempt/2]).
-export([select_queues/2, silence_limit_ms/0, note/3, notes/0, replicas/0, run_in/2]).

tick_ms() -> 5000.
notes_max() -> 20.
lasting_failures() -> 5.  % failures in a row that are reported; single ones are normal while members come and go

%% Stores the settings, and starts the janitor unless it runs.
ensure(RemovesQueues, RemovesUnreachable, SilenceLimitMs) ->
    application:set_env(rmqcluster, removes_queues, RemovesQueues),
    application:set_env(rmqcluster, silence_limit_ms, SilenceLimitMs),
    application:set_env(rmqcluster, removes_unreachable, RemovesUnreachable),
    whereis(rmqcluster_janitor) =:= undefined andalso register(rmqcluster_janitor, spawn(fun start/0)),
    RemovesQueues andalso mark_boot(),
    ok.

%% Marks this boot in the metadata store, which allows the other members to remove its temporary queues.
mark_boot() ->
    Boot = boot_of(self()),
    case rabbit_khepri:get(mark(node())) of
        {ok, Boot} -> ok;
        _ -> ok = rabbit_khepri:put(mark(node()), Boot)
    end.

%% Tells whether any queues are removed. All else that the janitor does is independent of this.
removes_queues() -> application:get_env(rmqcluster, removes_queues, true).

%% Tells whether the queues of a member that is only unreachable are removed too, and not only those of one that exited.
removes_unreachable() -> application:get_env(rmqcluster, removes_unreachable, false).

%% Returns how long a member may be silent before the link to it is dropped; 0 means never.
silence_limit_ms() -> application:get_env(rmqcluster, silence_limit_ms, 0).

%% Tells whether this is a classic queue that a restart of its broker would remove: an exclusive or a transient one.
%% Both are checked, because MQTT's exclusive queues are declared as durable.
is_temporary(Queue) ->
    amqqueue:get_type(Queue) =:= rabbit_classic_queue andalso is_pid(amqqueue:get_pid(Queue))
        andalso (is_pid(amqqueue:get_exclusive_owner(Queue)) orelse amqqueue:is_durable(Queue) =:= false).

%% Takes queues of one member, and returns those that were started in a marked boot. A broker whose janitor has not
%% started would leave its clients on a removed queue.
looked_after([]) -> [];
looked_after([First | _] = Queues) ->
    Mark = rabbit_khepri:get(mark(amqqueue:qnode(First))),
    [Queue || Queue <- Queues, Mark =:= {ok, boot_of(amqqueue:get_pid(Queue))}].

%% Returns the queues whose process is on Node. It selects them in RabbitMQ's cache of the metadata, without copying the
%% others. Result is '$_' for their records, or '$1' for their processes.
select_queues(Node, Result) ->
    Pattern = amqqueue:set_pid(amqqueue:pattern_match_all(), '$1'),
    ets:select(rabbit_khepri_queue, [{Pattern, [{is_pid, '$1'}, {'=:=', {node, '$1'}, {const, Node}}], [Result]}]).

%% Returns the process that the metadata store has under this queue's name, or `none`. It asks the store itself, because
%% RabbitMQ's cache reads as empty while it is being rebuilt.
recorded_pid(Queue) ->
    case rabbit_khepri:get(rabbit_db_queue:khepri_queue_path(amqqueue:get_name(Queue))) of
        {ok, undefined} -> none;
        {ok, Recorded} -> amqqueue:get_pid(Recorded);
        {error, {khepri, node_not_found, _}} -> none
    end.

%% Returns {RaName, Pid} for each replica of a quorum queue that runs on this broker.
replicas() ->
    [{Name, Pid} || Name <- ets:select(ra_state, [{'$1', [], [{element, 1, '$1'}]}]),
        ra_directory:uid_of(quorum_queues, Name) =/= undefined, Pid <- [whereis(Name)], is_pid(Pid)].

%% Asks each of these processes to replace its state with Function(State), and does not wait. `sys:replace_state` would
%% be answered with a copy of the whole state, which grows with a queue. So the answers go to a process that has ended.
run_in(Pids, Function) ->
    {Nobody, Monitor} = spawn_monitor(fun() -> ok end),
    receive {'DOWN', Monitor, _, _, _} -> ok end,
    lists:foreach(fun(Pid) -> Pid ! {system, {Nobody, janitor}, {replace_state, Function}} end, Pids).

%% Calls Function if this broker serves, and returns its result. Returns Otherwise if the broker does not serve, or if
%% the call fails. A function that keeps failing is reported once.
attempt(Function, Otherwise) ->
    Key = {failures, erlang:fun_info(Function, name)},
    try
        Result = case serves() of true -> Function(); false -> Otherwise end,
        erase(Key),
        Result
    catch _:Reason:Stack ->
        Failures = case get(Key) of undefined -> 1; Count -> Count + 1 end,
        put(Key, Failures),
        Failures =:= lasting_failures() andalso serves()
            andalso note(trouble, "cannot look after temporary queues, and keeps trying: ~0tP", [{Reason, Stack}, 14]),
        Otherwise
    end.

%% Logs a line, and keeps it for the supervisor, which copies it to the history.
note(Kind, Format, Arguments) ->
    Text = unicode:characters_to_binary(io_lib:format(Format, Arguments)),
    logger:warning("rmqcluster ~ts", [Text]),
    ets:insert(rmqcluster_notes, {erlang:unique_integer([positive, monotonic]), Kind, Text}),
    ets:info(rmqcluster_notes, size) > notes_max() andalso ets:delete(rmqcluster_notes, ets:first(rmqcluster_notes)).

%% Returns the latest notes of this boot, each as [Serial, Kind, Text], with those of rmqcluster_stale.erl.
notes() ->
    Own = [Note || ets:whereis(rmqcluster_notes) =/= undefined, Note <- ets:tab2list(rmqcluster_notes)],
    [tuple_to_list(Note) || Note <- lists:sort(Own ++ application:get_env(rmqcluster, notes, []))].

serves() -> rabbit_boot_state:get() =:= ready.

%% Returns the path of a node's mark. It is in the metadata store, so that it is still known if all members were down
%% and that one stays away.
mark(Node) -> [rmqcluster, janitors, Node].

%% Returns an id of the boot in which a process was started. An encoded process id ends with the "creation" of its node,
%% which differs for each boot.
boot_of(Pid) ->
    Encoded = term_to_binary(Pid),
    binary:part(Encoded, byte_size(Encoded), -4).

start() ->
    group_leader(whereis(init), self()),  % the caller's group leader ends with the call
    process_flag(trap_exit, true),
    ets:new(rmqcluster_notes, [named_table, public, ordered_set]),
    rmqcluster_janitor_clients:new(),
    rmqcluster_janitor_demand:new(),
    self() ! tick,
    loop(#{}).

%% The janitor's main loop. On each tick it looks after the clients, and starts the jobs that are missing. Jobs maps
%% each job's process to the job.
loop(Jobs) ->
    receive
        tick ->
            erlang:send_after(tick_ms(), self(), tick),
            attempt(fun rmqcluster_janitor_clients:keep_listening/0, ok),
            attempt(fun rmqcluster_janitor_clients:free_after_drain/0, ok),
            attempt(fun rmqcluster_janitor_clients:report/0, ok),
            Peers = attempt(fun() -> rabbit_nodes:list_members() -- [node()] end, []),
            PeerJobs = [{Job, Node} || Job <- [peer, link, backlog, leaders], Node <- Peers],
            OwnJobs = [raft, demand, orphans, namesakes, sockets, {leaders, node()} | pacing_jobs()],
            Missing = (OwnJobs ++ PeerJobs) -- maps:values(Jobs),
            loop(maps:merge(Jobs, maps:from_list([{spawn_link(fun() -> run(Job) end), Job} || Job <- Missing])));
        {'EXIT', Pid, _} ->
            loop(maps:remove(Pid, Jobs));
        {trace_ts, Connection, call, Call, _} ->
            rmqcluster_janitor_clients:note_call(Connection, Call),
            loop(Jobs);
        _ ->
            loop(Jobs)
    end.

%% An operator who has set Ra's window gets Ra's own flow control.
pacing_jobs() -> [Job || application:get_env(ra, default_max_pipeline_count) =:= undefined, Job <- [window, intake]].

run(raft) -> rmqcluster_janitor_raft:watch();
run(orphans) -> rmqcluster_janitor_orphans:watch();
run(sockets) -> rmqcluster_janitor_sockets:watch();
run(window) -> rmqcluster_janitor_window:watch();
run(intake) -> rmqcluster_janitor_intake:watch();
run(demand) -> register(rmqcluster_janitor_demand, self()), rmqcluster_janitor_demand:watch();
run(namesakes) -> register(rmqcluster_janitor_namesakes, self()), rmqcluster_janitor_namesakes:watch(#{});
run({backlog, Node}) -> rmqcluster_janitor_backlog:watch(Node);
run({leaders, Node}) -> rmqcluster_janitor_leaders:watch(Node);
run({link, Node}) -> rmqcluster_janitor_link:watch(Node);
run({peer, Node}) -> rmqcluster_janitor_peer:watch(Node).
