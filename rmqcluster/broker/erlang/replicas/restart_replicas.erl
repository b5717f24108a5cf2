%% Starts this broker's stopped replicas of quorum queues.
fun() ->
    Nodes = fun(Q) -> case maps:get(nodes, amqqueue:get_type_state(Q), []) of
        Map when is_map(Map) -> maps:keys(Map); List -> List end end,
    _ = [catch rabbit_quorum_queue:restart_server({Ra, node()}) || Q <- rabbit_amqqueue:list(),
        amqqueue:get_type(Q) =:= rabbit_quorum_queue, lists:member(node(), Nodes(Q)),
        {Ra, _} <- [amqqueue:get_pid(Q)], whereis(Ra) =:= undefined],
    null
end.
