%% Gives each of these quorum queues a replica on a node. Returns [VHost, Name, Reason] for each that got none.
%% They grow one by one, so that a queue that fails or has an unusual name does not affect the others.
fun(NodeName, VHostName, Names) ->
    Node = binary_to_existing_atom(NodeName, utf8),
    %% `grow` takes regular expressions. This one matches only the name, with every byte escaped.
    Exactly = fun(Name) ->
        iolist_to_binary([$^, [io_lib:format("\\x~2.16.0b", [Byte]) || <<Byte>> <= Name], "\\z"]) end,
    VHostPattern = Exactly(VHostName),
    Failures = fun
        ({'EXIT', Reason}) -> [Reason];
        (Results) -> [Reason || {_, {error, _, Reason}} <- Results]
    end,
    [[VHostName, Name, unicode:characters_to_binary(io_lib:format("~0tP", [Reason, 10]))] || Name <- Names,
        Reason <- Failures(catch rabbit_quorum_queue:grow(Node, VHostPattern, Exactly(Name), all))]
end.
