%% Might the coordinator lose its majority without this node?
%% The pair comes from streams/find_coordinator.erl.
fun({_Staying, Coordinator}, NodeName) ->
    Name = rabbit_stream_coordinator,
    Node = binary_to_atom(NodeName, utf8),
    case Coordinator of
        none -> false;
        {ok, Members, _} -> lists:member({Name, Node}, Members) andalso length(Members) < 3;
        _ -> true end
end.
