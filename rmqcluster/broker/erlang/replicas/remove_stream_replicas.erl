%% Removes the replicas that these streams have on a running node. Failures are ignored; the next inspection shows the
%% result.
fun(NodeName, VHost, Names) ->
    Node = binary_to_existing_atom(NodeName, utf8),
    _ = [catch rabbit_stream_queue:delete_replica(VHost, Name, Node) || Name <- Names],
    null
end.
