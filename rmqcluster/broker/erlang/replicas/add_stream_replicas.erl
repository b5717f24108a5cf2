%% Gives these streams a replica on a node.
fun(NodeName, VHost, Names) ->
    Node = binary_to_existing_atom(NodeName, utf8),
    _ = [catch rabbit_stream_queue:add_replica(VHost, Name, Node) || Name <- Names],
    null
end.
