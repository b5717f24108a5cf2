%% The running members that still list a node or do not answer, and the stream coordinator if it lists it.
fun(NodeName) ->
    Node = binary_to_atom(NodeName, utf8),
    _ = code:ensure_loaded(rabbit_nodes),
    {List, Running} = case erlang:function_exported(rabbit_nodes, list_members, 0) of
        true -> {list_members, rabbit_nodes:list_running()}; false -> {all, rabbit_nodes:all_running()} end,
    Answers = lists:zip(Running, erpc:multicall(Running, rabbit_nodes, List, [], 10000)),

    Streams = case whereis(rabbit_stream_coordinator) =/= undefined
            andalso ra:members({rabbit_stream_coordinator, node()}, 10000) of
        {ok, Coordinators, _} -> [<<"the stream coordinator">> || {_, Where} <- Coordinators, Where =:= Node];
        _ -> [] end,

    [N || {N, Answer} <- Answers, case Answer of
        {ok, Listed} -> lists:member(Node, Listed); _ -> true end] ++ Streams
end.
