%% Gives each of these quorum queues a replica on a node. Failures are ignored.
%% They grow one by one, so that a queue that fails or has an unusual name does not affect the others.
fun(NodeName, VHostName, Names) ->
    Node = binary_to_existing_atom(NodeName, utf8),
    %% `grow` takes regular expressions. This one matches only the name, with every byte escaped.
    Exactly = fun(Name) ->
        iolist_to_binary([$^, [io_lib:format("\\x~2.16.0b", [Byte]) || <<Byte>> <= Name], "\\z"]) end,
    VHostPattern = Exactly(VHostName),
    _ = [catch rabbit_quorum_queue:grow(Node, VHostPattern, Exactly(Name), all) || Name <- Names],
    null
end.
