%% Keeps a stale replica, that of a quorum queue which was deleted while this broker was away, out of the queue that has
%% taken its name. Raft would take the two for one, and the longer log would win.
%%
%% - At a boot, a replica that may be stale is *held*: RabbitMQ cannot start it. It is released if its fellows vouch for
%%   it, and retired once its queue runs without it (rmqcluster_stale_custody.erl). Until then,
%%   rmqcluster_down_parts.erl reports it.
%% - While this broker is cut off from a majority, which could delete queues, its replicas are *paused*. They could
%%   commit nothing anyway. Each goes on as soon as another member has answered, or is held. The same happens when the
%%   broker wakes from a long freeze.
%% - One that has run beside the new queue has *diverged*. It is held too, but left to the lease holder, so that the
%%   operator learns of it.
%%
%% rmqcluster_stale_evidence.erl tells which replicas are stale. Without evidence, a replica runs.
-module(rmqcluster_stale).
-export([before_recovery/0, keep/2]).

-rabbit_boot_step({rmqcluster_stale, [{description, "hold the replicas of deleted queues"},
    {mfa, {rmqcluster_stale, before_recovery, []}}, {requires, core_initialized}, {enables, recovery}]}).

boot_answer_ms() -> 30000.
answer_ms() -> 5000.
epmd_answer_ms() -> 500.
first_interval_ms() -> 250.  % between two checks; it doubles, and begins again when a member returns
patient_interval_ms() -> 8000.  % from here on, no replica waits for a linked member that does not answer
holding_interval_ms() -> 2000.  % at most, while a replica is held
longest_interval_ms() -> 3600000.
frozen_ms() -> 10000.  % longer than a stall that costs only the wait, and shorter than the grace period
notes_max() -> 20.

%% The boot step. It runs again whenever the application `rabbit` is started, as after a pause in a minority on Mnesia.
before_recovery() ->
    attempt(fun() ->
        whereis(rmqcluster_stale) =:= undefined andalso proc_lib:start(erlang, apply, [fun start/0, []]),
        %% Ra may still be writing the recovered log into the replicas' directories.
        _ = (catch ra_log_segment_writer:await(ra_log_segment_writer)),
        {Findings, _} = rmqcluster_stale_evidence:survey(linked(rabbit_nodes:list_members()), [], boot_answer_ms()),
        hold([{RaName, UId} || {RaName, UId, {_, _}} <- Findings]),
        retire([{RaName, UId} || {RaName, UId, {_, true}} <- Findings], boot_answer_ms()),
        report_held()
    end, ok),
    _ = (catch rmqcluster_stale ! booting),
    ok.

%% Ends a hold by the operator's word: this member's replica becomes the queue's only one, and the others are retired.
keep(VHost, Name) ->
    {ok, Queue} = rabbit_amqqueue:lookup(rabbit_misc:r(VHost, queue, Name)),
    {RaName, _} = amqqueue:get_pid(Queue),
    case [Replica || {Held, _} = Replica <- rmqcluster_stale_custody:held(), Held =:= RaName] of
        [] -> {error, this_member_holds_no_replica_of_that_queue};
        [Replica] -> rmqcluster_stale_custody:keep(Replica), report_held()
    end.

start() ->
    register(rmqcluster_stale, self()),
    group_leader(whereis(init), self()),  % or it would end with the application
    ok = net_kernel:monitor_nodes(true),
    process_flag(priority, high),  % a broker that was frozen has only until its links are made again
    spawn_opt(fun report_freezes/0, [link, {priority, high}]),
    spawn_link(fun rmqcluster_stale_recorder:run/0),
    proc_lib:init_ack(ok),
    watch(#{members => [], lost => [], paused => #{}, diverged => []}, first_interval_ms()).

%% Tells the watcher when the broker has stood still. Its links would show that too late: they break one by one, and the
%% first may be back before the last has gone.
report_freezes() ->
    Before = erlang:monotonic_time(millisecond),
    timer:sleep(1000),
    erlang:monotonic_time(millisecond) - Before > frozen_ms() andalso (rmqcluster_stale ! woken),
    report_freezes().

%% Follows the links to other members, and checks the replicas after each return. The state has the cluster's `members`,
%% those whose link was `lost` and that have not answered since, the process of each `paused` replica by its name, and
%% the replicas that have `diverged`.
watch(#{members := Members} = State, IntervalMs) ->
    receive
        {nodedown, Node} -> miss([Node], State, IntervalMs);
        woken -> miss(Members -- [node()], State, IntervalMs);
        {nodeup, _} -> watch(State, 0);
        booting -> watch(State, 0);
        _LateReply -> watch(State, IntervalMs)
    after wait_ms(IntervalMs) ->
        IsPatient = IntervalMs < patient_interval_ms(),
        NextMs = min(max(2 * IntervalMs, first_interval_ms()), longest_interval_ms()),
        case rabbit_boot_state:get() of
            ready -> watch(check_or_give_up(State, IsPatient), NextMs);
            _ -> watch(resume_all(State#{lost := []}), 1000)
        end
    end.

wait_ms(IntervalMs) ->
    case map_size(application:get_env(rmqcluster, diverged, #{})) of
        0 -> IntervalMs;
        _ -> min(IntervalMs, holding_interval_ms())
    end.

%% Counts these members as lost, and goes on watching.
miss(Nodes, #{lost := Lost} = State, IntervalMs) ->
    Later = State#{lost := lists:usort(Nodes ++ Lost)},
    %% A check now would wait for the link that breaks next, and so delay the pause.
    case is_cut_off(Later) andalso rabbit_boot_state:get() =:= ready of
        true -> watch(attempt(fun() -> pause(Later) end, Later), 0);
        false -> watch(Later, max(IntervalMs, answer_ms()))
    end.

%% Pauses the replicas that have no majority without the lost members.
pause(#{lost := Lost, paused := Paused} = State) ->
    Pausing = [{RaName, Pid} || {_, Pid, _, RaName, _} <- ets:tab2list(ra_directory), is_pid(Pid),
        Pid =:= whereis(RaName), Group <- [group(RaName)], Group =/= [], 2 * length(Group -- Lost) =< length(Group)],
    [tell(Pid, suspend) || {_, Pid} <- Pausing],
    State#{paused := maps:merge(Paused, maps:from_list(Pausing))}.

%% Tells whether the lost members are a majority of the cluster.
is_cut_off(#{members := Members, lost := Lost}) -> 2 * length(Members -- Lost) < length(Members).

%% Runs a check. If that keeps failing, the replicas go on without it.
check_or_give_up(State, IsPatient) ->
    case attempt(fun() -> check(without_exited(State), IsPatient) end, failed) of
        failed when IsPatient -> State;
        failed -> resume_all(State);
        Checked -> Checked
    end.

%% Lets all replicas go on if too many of the lost members have exited for the rest to delete a queue.
without_exited(#{paused := Paused} = State) when map_size(Paused) =:= 0 -> State;
without_exited(#{lost := Lost} = State) ->
    Exited = [Node || linked(Lost) =:= [], Node <- Lost, has_exited(Node)],
    Later = State#{lost := Lost -- Exited},
    case Exited =:= [] orelse is_cut_off(Later) of true -> Later; false -> resume_all(Later) end.

%% Tells whether the member's host answers, and runs no such broker.
has_exited(Node) ->
    [Name, Host] = string:split(atom_to_list(Node), "@"),
    Probe = fun() ->
        Port = list_to_integer(os:getenv("ERL_EPMD_PORT", "4369")),
        exit(case gen_tcp:connect(Host, Port, []) of
            {ok, _} -> case net_adm:names(Host) of {ok, Names} -> not lists:keymember(Name, 1, Names); _ -> false end;
            {error, Reason} -> Reason =:= econnrefused
        end)
    end,
    {Pid, Monitor} = spawn_monitor(Probe),
    receive {'DOWN', Monitor, _, _, Answer} -> Answer =:= true after epmd_answer_ms() -> exit(Pid, kill), false end.

%% Compares the replicas with those of the linked members, acts on what it finds, and returns the new state.
check(#{members := Known, paused := Paused} = State, IsPatient) ->
    %% The list is empty if it cannot be read.
    Members = case map_size(Paused) =:= 0 andalso rabbit_nodes:list_members() of [_ | _] = Read -> Read; _ -> Known end,
    Linked = linked(Members),
    case survey(Linked) of
        interrupted -> State#{members := Members};
        {Findings, Answering} when IsPatient -> act(Findings, Answering, State#{members := Members}, IsPatient);
        {Findings, _} -> act(Findings, Linked, State#{members := Members}, IsPatient)
    end.

%% Asks these members in a process of its own, and gives way to any sign of a cut: a pause must not wait for answers.
survey(Peers) ->
    Held = proplists:get_keys(rmqcluster_stale_custody:held()),
    Survey = fun() -> exit({surveyed, rmqcluster_stale_evidence:survey(Peers, Held, answer_ms())}) end,
    {Pid, Monitor} = spawn_monitor(Survey),
    receive
        {'DOWN', Monitor, _, _, Reason} -> {surveyed, Result} = Reason, Result;
        Sign when Sign =:= woken; element(1, Sign) =:= nodedown -> exit(Pid, kill), self() ! Sign, interrupted
    end.

%% Lets each replica go on, wait or stop, and returns the new state.
act(Findings, Heard, #{members := Members, lost := Lost, paused := Paused, diverged := Known} = State, IsPatient) ->
    Held = rmqcluster_stale_custody:held(),
    Decided = [{decide(Finding, Held, State, Heard), RaName, UId} || {RaName, UId, _} = Finding <- Findings],
    Chosen = fun(Decision) -> [{RaName, UId} || {Made, RaName, UId} <- Decided, Made =:= Decision] end,
    resume(maps:without([RaName || {Decision, RaName, _} <- Decided, Decision =/= run], Paused)),
    hold(Chosen(hold) ++ Chosen(stop)),
    [note(trouble, "stopped the replica of the ~ts, which has the log of a deleted queue of that name", [label(UId)])
        || {_, UId} <- Chosen(stop)],
    [attempt(fun() -> rmqcluster_stale_custody:release(Replica) end, ok) || Replica <- Chosen(release)],
    Diverged = Chosen(stop) ++ [Replica || Replica <- Known -- Chosen(release), lists:member(Replica, Held)],
    retire([{RaName, UId} || {RaName, UId, {_, true}} <- Findings] -- Diverged, answer_ms()),
    report_held(),
    set_aside(fun rmqcluster_stale_custody:archive/1, of_deleted_queues(Chosen(look_up)), infinity),
    %% A queue that has a record but no other replica may have been declared again just now. The next check will tell.
    Waiting = proplists:get_keys(Chosen(wait) ++ [Replica || IsPatient, Replica <- Chosen(look_up)]),
    resume(maps:without(Waiting, maps:with(proplists:get_keys(Chosen(look_up)), Paused))),
    State#{lost := [Node || Node <- Lost -- Heard, lists:member(Node, Members)], paused := maps:with(Waiting, Paused),
        diverged := Diverged}.

%% Returns what to do with a replica. Heard has the members whose answer is in, or no longer waited for.
decide({RaName, UId, Verdict}, Held, #{lost := Lost, paused := Paused}, Heard) ->
    Pid = whereis(RaName),
    IsPaused = is_pid(Pid) andalso maps:get(RaName, Paused, none) =:= Pid,
    IsHeld = lists:member({RaName, UId}, Held),
    case Verdict of
        current when IsHeld -> release;
        alone when IsHeld -> look_up;
        _ when IsHeld -> leave;
        {stale, _} when IsPaused; Pid =:= undefined -> hold;
        {stale, _} -> stop;
        {doubtful, _} when IsPaused -> hold;
        _ when not IsPaused -> run;
        _ ->
            %% A member that was cut off together with this one knows no more than it.
            Witnesses = [Node || Node <- group(RaName), lists:member(Node, Lost)],
            case Witnesses =/= [] andalso Witnesses -- Heard =:= Witnesses of
                true -> wait;
                false when Verdict =:= alone -> look_up;
                false -> run
            end
    end.

hold(Replicas) -> [attempt(fun() -> rmqcluster_stale_custody:hold(Replica) end, ok) || Replica <- Replicas].

%% Tells rmqcluster_down_parts.erl which replicas are held.
report_held() -> application:set_env(rmqcluster, diverged, maps:from_list(rmqcluster_stale_custody:held())).

%% Returns those of the replicas whose queue the metadata store no longer has. Left running, they would take over the
%% next queue of their name.
of_deleted_queues(Replicas) ->
    [Replica || Replicas =/= [], rmqcluster_stale_evidence:has_current_metadata(), {_, UId} = Replica <- Replicas,
        rmqcluster_stale_evidence:quorum_queue(rmqcluster_stale_evidence:resource(UId)) =:= []].

%% Retires those of the replicas that are held, for up to WithinMs. The rest is left to the next check.
retire(Replicas, WithinMs) ->
    Held = rmqcluster_stale_custody:held(),
    set_aside(fun rmqcluster_stale_custody:retire/1, [Replica || Replica <- Replicas, lists:member(Replica, Held)],
        erlang:monotonic_time(millisecond) + WithinMs).

%% Calls Move with each replica until the deadline, and notes where their files went.
set_aside(Move, Replicas, Deadline) ->
    Moved = [Done || {_, UId} = Replica <- Replicas, erlang:monotonic_time(millisecond) < Deadline,
        Done <- attempt(fun() -> Label = label(UId), [{Label, Move(Replica)}] end, [])],
    [note(cleanup, "archived ~b of its replicas, which their queues no longer know, such as that of the ~ts, in ~ts",
        [length(Moved), Label, Directory]) || [{Label, Directory} | _] <- [Moved]].

label(UId) -> rabbit_misc:rs(rmqcluster_stale_evidence:resource(UId)).

%% Returns the nodes of the replica's group, or [] if it has not learnt them yet.
group(RaName) -> [Node || [_ | _] = Servers <- [ra_leaderboard:lookup_members(RaName)], {_, Node} <- Servers].

linked(Nodes) -> [Node || Node <- Nodes, lists:member(Node, nodes())].

resume_all(#{paused := Paused} = State) -> resume(Paused), State#{paused := #{}}.
resume(Paused) -> [tell(Pid, resume) || Pid <- maps:values(Paused)].

%% Does what `sys:suspend` or `sys:resume` does, without waiting for a replica that is busy.
tell(Pid, Request) -> Pid ! {system, {self(), paused}, Request}.

%% Returns the result of Function, or Otherwise if it fails. No failure here may end a boot.
attempt(Function, Otherwise) ->
    try Function() catch _:Reason:Stack ->
        logger:warning("rmqcluster could not check for replicas of deleted queues: ~0tP", [{Reason, Stack}, 14]),
        Otherwise
    end.

%% Logs a line, and keeps it for the janitor, which passes it on to the history.
note(Kind, Format, Arguments) ->
    Text = unicode:characters_to_binary(io_lib:format(Format, Arguments)),
    logger:warning("rmqcluster ~ts", [Text]),
    Notes = [{erlang:unique_integer([positive, monotonic]), Kind, Text} | application:get_env(rmqcluster, notes, [])],
    application:set_env(rmqcluster, notes, lists:sublist(Notes, notes_max())).
