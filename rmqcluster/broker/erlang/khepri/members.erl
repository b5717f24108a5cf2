%% Returns all members of the cluster, whether they run or not.
fun() ->
    _ = code:ensure_loaded(rabbit_nodes),
    case erlang:function_exported(rabbit_nodes, list_members, 0) of
        true -> rabbit_nodes:list_members(); false -> rabbit_nodes:all() end
end.
