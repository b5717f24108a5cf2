%% Finds the stream coordinator, for a member that leaves. StayingNames are the members that stay.
%% Returns {Staying, Coordinator}: those names as atoms, and the answer of `ra:members` for the coordinator. That is
%% `none` if no server of it runs, as in a cluster that never had a stream.
fun(StayingNames) ->
    Name = rabbit_stream_coordinator,
    Staying = [binary_to_atom(Node, utf8) || Node <- StayingNames],
    Coordinator = case [{Name, Node} || Node <- Staying ++ nodes() ++ [node()],
            is_pid(rpc:call(Node, erlang, whereis, [Name], 2000))] of
        [] -> none;
        [First | _] -> ra:members(First, 10000) end,
    {Staying, Coordinator}
end.
