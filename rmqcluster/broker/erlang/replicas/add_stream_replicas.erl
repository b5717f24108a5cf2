%% Gives these streams a replica on a node.
fun(NodeName, VHost, Names) ->
    Node = binary_to_existing_atom(NodeName, utf8),
    %% Its consumers need a server of the coordinator there, which the coordinator's leader adds only every 30 s.
    _ = [catch ra:cast_aux_command({rabbit_stream_coordinator, Member}, maybe_resize_coordinator_cluster)
        || Member <- [node() | nodes()]],
    _ = [catch rabbit_stream_queue:add_replica(VHost, Name, Node) || Name <- Names],
    null
end.
