%% Returns {Staying, Coordinator}: the names as nodes, and what `ra:members` answers for the stream coordinator.
%% That is `none` in a cluster that never had a stream.
fun(StayingNames) ->
    Name = rabbit_stream_coordinator,
    Staying = [binary_to_atom(N, utf8) || N <- StayingNames],
    Coordinator = case [{Name, N} || N <- Staying ++ nodes() ++ [node()],
            is_pid(rpc:call(N, erlang, whereis, [Name], 2000))] of
        [] -> none;
        [First | _] -> ra:members(First, 10000) end,
    {Staying, Coordinator}
end.
