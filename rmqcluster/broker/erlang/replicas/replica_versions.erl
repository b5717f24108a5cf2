%% Maps the Ra name of each running replica on this node to the version of the state machine that it has in effect.
fun() ->
    maps:from_list([{Group, Version} || {Group, _} <- ra_directory:list_registered(quorum_queues),
        is_pid(whereis(Group)),
        #{effective_machine_version := Version} <- [ra_counters:counters({Group, node()}, [effective_machine_version])]])
end.
