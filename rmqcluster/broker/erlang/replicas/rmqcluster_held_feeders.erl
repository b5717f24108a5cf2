%% Keeps dead letters away from a quorum queue while its leader moves. Ra drops those that reach it during an election,
%% and a feeder (shared/rmqcluster_feeders.erl) that dead-letters at most once never sends them again.
-module(rmqcluster_held_feeders).
-export([routes/1, feeders/2, while_held/3, hold/3]).

answer_ms() -> 1000.

%% Returns the routes of the vhost's queues that dead-letter at most once.
routes(VHost) ->
    Queues = [Q || Q <- rmqcluster_queue_records:up(VHost), not rmqcluster_dead_letters:is_at_least_once(Q)],
    rmqcluster_feeders:routes(VHost, Queues).

%% Returns {Node, Process} for each process of the other queues that feed this one. A quorum queue has one for each
%% replica, since its own leader may be about to change.
feeders(Queue, Routes) ->
    Target = amqqueue:get_name(Queue),
    [Process || Name <- rmqcluster_feeders:feeders([Target], Routes), Name =/= Target,
                {ok, Feeder} <- [rabbit_amqqueue:lookup(Name)], {Node, _} = Process <- processes(Feeder),
                lists:member(Node, [node() | nodes()])].

processes(Queue) ->
    case amqqueue:get_pid(Queue) of
        {RaName, _} -> [{Node, RaName} || Node <- rmqcluster_queue_records:replica_nodes(Queue)];
        Pid -> [{node(Pid), Pid} || is_pid(Pid)]
    end.

%% Suspends the feeders, waits until Leader has all that they have sent, and returns what Fun does. Returns false instead
%% if one of them does not answer in time.
while_held(Feeders, Leader, Fun) ->
    ByNode = [{Node, proplists:get_all_values(Node, Feeders)} || Node <- proplists:get_keys(Feeders)],
    {_, Monitor} = spawn_monitor(fun() ->
        [] = rmqcluster_code:copy(rmqcluster_held_feeders, proplists:get_keys(ByNode)),
        Keepers = [spawn_link(Node, rmqcluster_held_feeders, hold, [Processes, Leader, self()]) || {Node, Processes} <- ByNode],
        [receive {held, Keeper} -> ok after 2 * answer_ms() -> exit(silent) end || Keeper <- Keepers],
        exit({done, (catch rmqcluster_ra:await_applied(Leader, answer_ms())) =:= ok andalso Fun()})
    end),
    receive {'DOWN', Monitor, _, _, Reason} -> Reason =:= {done, true} end.

%% Suspends these processes of this member until Caller ends. Each first asks Leader, whose answer shows that its earlier
%% messages have arrived.
hold(Processes, Leader, Caller) ->
    Keeper = self(),
    Flush = fun() -> Keeper ! {flushed, catch ra:ping(Leader, answer_ms())} end,
    Running = [Process || Process <- Processes, is_running(Process)],
    [rmqcluster_feeders:park(Process, Flush) || Process <- Running],
    [receive {flushed, {pong, leader}} -> ok after answer_ms() -> exit(silent) end || _ <- Running],
    Caller ! {held, Keeper},
    timer:sleep(infinity).

is_running(Pid) when is_pid(Pid) -> is_process_alive(Pid);
is_running(RaName) -> whereis(RaName) =/= undefined.
