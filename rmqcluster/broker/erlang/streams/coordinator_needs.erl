%% Tells whether the stream coordinator might lose its majority without the node NodeName. It might if that node is one
%% of fewer than three servers, or if the coordinator did not answer. The first argument is the result of
%% find_coordinator.erl.
fun({_Staying, Coordinator}, NodeName) ->
    Name = rabbit_stream_coordinator,
    Node = binary_to_atom(NodeName, utf8),
    case Coordinator of
        none -> false;
        {ok, Members, _} -> lists:member({Name, Node}, Members) andalso length(Members) < 3;
        _ -> true end
end.
