%% Gives these quorum queues a replica on a node.
%% Queue by queue: one that fails, or has an unusual name, does not affect the others.
fun(NodeName, VHostName, Names) ->
    Node = binary_to_existing_atom(NodeName, utf8),
    Exactly = fun(Name) ->
        iolist_to_binary([$^, [io_lib:format("\\x~2.16.0b", [Byte]) || <<Byte>> <= Name], "\\z"]) end,
    VHost = Exactly(VHostName),
    _ = [catch rabbit_quorum_queue:grow(Node, VHost, Exactly(Name), all) || Name <- Names],
    null
end.
