%% Checks that a node is forgotten. Returns the running members that still list it or do not answer, and "the stream
%% coordinator" if that still lists it.
fun(NodeName) ->
    Node = binary_to_atom(NodeName, utf8),
    _ = code:ensure_loaded(rabbit_nodes),
    {ListFunction, Running} = case erlang:function_exported(rabbit_nodes, list_members, 0) of
        true -> {list_members, rabbit_nodes:list_running()}; false -> {all, rabbit_nodes:all_running()} end,
    Answers = lists:zip(Running, erpc:multicall(Running, rabbit_nodes, ListFunction, [], 10000)),

    Coordinator = case whereis(rabbit_stream_coordinator) =/= undefined
            andalso ra:members({rabbit_stream_coordinator, node()}, 10000) of
        {ok, Servers, _} -> [<<"the stream coordinator">> || {_, ServerNode} <- Servers, ServerNode =:= Node];
        _ -> [] end,

    [Member || {Member, Answer} <- Answers, case Answer of
        {ok, Listed} -> lists:member(Node, Listed); _ -> true end] ++ Coordinator
end.
