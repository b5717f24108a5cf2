%% One process in each broker, which keeps a lost member's temporary queues from blocking clients.
%%
%% For each other member, one job drops the link when it is frozen, one keeps its leaders while its link is only slow,
%% and one removes its queues when it is lost.
%% Another ends this broker's own queues once others have removed them, and one protects their durable namesakes.
%% One ends the broker if its Raft systems crash.
%% The last finds the connections that were closed while this broker was cut off.
%% None needs Redis, the lease holder or its own supervisor.
-module(rmqcluster_janitor).
-export([ensure/2, removes_unreachable/0, is_temporary/1, looked_after/1, recorded_pid/1, attempt/2]).
-export([select_queues/2, silence_limit_ms/0, note/3, notes/0]).

tick_ms() -> 5000.
notes_max() -> 20.
lasting_failures() -> 5.  % in a row; single ones are normal while members come and go

%% Starts the janitor unless it runs, and then tells the other members that this boot has one.
ensure(RemovesUnreachable, SilenceLimitMs) ->
    application:set_env(rmqcluster, silence_limit_ms, SilenceLimitMs),
    application:set_env(rmqcluster, removes_unreachable, RemovesUnreachable),
    whereis(rmqcluster_janitor) =:= undefined andalso register(rmqcluster_janitor, spawn(fun start/0)),
    Boot = boot_of(self()),
    case rabbit_khepri:get(mark(node())) of
        {ok, Boot} -> ok;
        _ -> ok = rabbit_khepri:put(mark(node()), Boot)
    end.

removes_unreachable() -> application:get_env(rmqcluster, removes_unreachable, false).
silence_limit_ms() -> application:get_env(rmqcluster, silence_limit_ms, 0).

%% Would a restart of its broker remove it? MQTT's exclusive queues call themselves durable.
is_temporary(Queue) ->
    amqqueue:get_type(Queue) =:= rabbit_classic_queue andalso is_pid(amqqueue:get_pid(Queue))
        andalso (is_pid(amqqueue:get_exclusive_owner(Queue)) orelse amqqueue:is_durable(Queue) =:= false).

%% Returns those of one member's queues whose broker has a janitor. That of an earlier release has none.
looked_after([]) -> [];
looked_after([First | _] = Queues) ->
    Mark = rabbit_khepri:get(mark(amqqueue:qnode(First))),
    [Queue || Queue <- Queues, Mark =:= {ok, boot_of(amqqueue:get_pid(Queue))}].

%% Selects the queues whose process is on this node from RabbitMQ's cache, and copies no others.
%% `Result` is '$_' for their records, or '$1' for their processes.
select_queues(Node, Result) ->
    Pattern = amqqueue:set_pid(amqqueue:pattern_match_all(), '$1'),
    ets:select(rabbit_khepri_queue, [{Pattern, [{is_pid, '$1'}, {'=:=', {node, '$1'}, {const, Node}}], [Result]}]).

%% The process that the metadata has under this queue's name. RabbitMQ's cache reads as empty while it is rebuilt.
recorded_pid(Queue) ->
    case rabbit_khepri:get(rabbit_db_queue:khepri_queue_path(amqqueue:get_name(Queue))) of
        {ok, undefined} -> none;
        {ok, Recorded} -> amqqueue:get_pid(Recorded);
        {error, {khepri, node_not_found, _}} -> none
    end.

%% Calls the function if this broker serves. Returns `Otherwise` if it does not, or if the call fails.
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

%% The latest notes of this boot, as [Serial, Kind, Text].
notes() -> [tuple_to_list(Note) || ets:whereis(rmqcluster_notes) =/= undefined, Note <- ets:tab2list(rmqcluster_notes)].

serves() -> rabbit_boot_state:get() =:= ready.

%% In the metadata store, so that it is still known when all members were down and this one stays away.
mark(Node) -> [rmqcluster, janitors, Node].

%% A process id ends with the "creation" of its node, which differs for each boot.
boot_of(Pid) ->
    Encoded = term_to_binary(Pid),
    binary:part(Encoded, byte_size(Encoded), -4).

start() ->
    group_leader(whereis(init), self()),  % the caller's ends with the call
    process_flag(trap_exit, true),
    ets:new(rmqcluster_notes, [named_table, public, ordered_set]),
    rmqcluster_janitor_clients:new(),
    self() ! tick,
    loop(#{}).

loop(Jobs) ->
    receive
        tick ->
            erlang:send_after(tick_ms(), self(), tick),
            attempt(fun rmqcluster_janitor_clients:keep_listening/0, ok),
            attempt(fun rmqcluster_janitor_clients:free_after_drain/0, ok),
            attempt(fun rmqcluster_janitor_clients:report/0, ok),
            Peers = attempt(fun() -> rabbit_nodes:list_members() -- [node()] end, []),
            OfPeers = [{Job, Node} || Job <- [peer, link, backlog], Node <- Peers],
            Missing = [raft, orphans, namesakes, sockets | OfPeers] -- maps:values(Jobs),
            loop(maps:merge(Jobs, maps:from_list([{spawn_link(fun() -> run(Job) end), Job} || Job <- Missing])));
        {'EXIT', Pid, _} ->
            loop(maps:remove(Pid, Jobs));
        {trace_ts, Connection, call, Call, _} ->
            rmqcluster_janitor_clients:note_call(Connection, Call),
            loop(Jobs);
        _ ->
            loop(Jobs)
    end.

run(raft) -> rmqcluster_janitor_raft:watch();
run(orphans) -> rmqcluster_janitor_orphans:watch();
run(sockets) -> rmqcluster_janitor_sockets:watch();
run(namesakes) -> register(rmqcluster_janitor_namesakes, self()), rmqcluster_janitor_namesakes:watch(#{});
run({backlog, Node}) -> rmqcluster_janitor_backlog:watch(Node);
run({link, Node}) -> rmqcluster_janitor_link:watch(Node);
run({peer, Node}) -> rmqcluster_janitor_peer:watch(Node).
