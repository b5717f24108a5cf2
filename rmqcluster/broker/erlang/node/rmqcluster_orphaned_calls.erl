%% Finds the calls that still run in the brokers although the tool that made them has gone.
-module(rmqcluster_orphaned_calls).
-export([on_all/1, local/0]).

%% Maps each connected broker to its calls, or to null if it does not answer in time.
on_all(TimeoutMs) ->
    maps:from_list(rmqcluster_code:on_nodes([node() | nodes()], rmqcluster_orphaned_calls, local, [], TimeoutMs)).

%% Returns [Process, Reductions] for each such call on this node.
%% A call inherits its tool's group leader, also when one member passes it on to another. Tools are hidden nodes, and
%% monitor a call for as long as they wait for it.
local() ->
    Members = [node() | nodes()],
    [[list_to_binary(pid_to_list(Process)), Reductions]
     || Process <- processes(),
        {initial_call, {erpc, _, _}} <- [process_info(Process, initial_call)],
        [{_, Leader}, {_, Monitors}, {_, Reductions}]
            <- [process_info(Process, [group_leader, monitored_by, reductions])],
        Leader =/= group_leader(),
        not lists:member(node(Leader), Members),
        [Monitor || Monitor <- Monitors, is_pid(Monitor), node(Monitor) =:= node(Leader)] =:= []].
