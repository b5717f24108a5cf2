%% Returns [Process, Reductions] for each call that still runs on this node although the tool that made it has gone.
%% A call inherits its tool's group leader, also when one member passes it on to another. Tools are hidden nodes, and
%% monitor a call for as long as they wait for it.
fun() ->
    Members = [node() | nodes()],
    [[list_to_binary(pid_to_list(Process)), Reductions]
     || Process <- processes(),
        {initial_call, {erpc, _, _}} <- [process_info(Process, initial_call)],
        [{_, Leader}, {_, Monitors}, {_, Reductions}]
            <- [process_info(Process, [group_leader, monitored_by, reductions])],
        Leader =/= group_leader(),
        not lists:member(node(Leader), Members),
        [Monitor || Monitor <- Monitors, is_pid(Monitor), node(Monitor) =:= node(Leader)] =:= []]
end.
