%% Gives each of these streams a replica on a node. Returns [VHost, Name, Reason] for each that got none.
fun(NodeName, VHost, Names) ->
    Node = binary_to_existing_atom(NodeName, utf8),
    %% Consumers on that node need a server of the stream coordinator there. The coordinator's leader looks for missing
    %% ones only every 30 s, so prompt it.
    _ = [catch ra:cast_aux_command({rabbit_stream_coordinator, Member}, maybe_resize_coordinator_cluster)
        || Member <- [node() | nodes()]],
    [[VHost, Name, unicode:characters_to_binary(io_lib:format("~0tP", [Result, 10]))] || Name <- Names,
        Result <- [catch rabbit_stream_queue:add_replica(VHost, Name, Node)], Result =/= ok]
end.
