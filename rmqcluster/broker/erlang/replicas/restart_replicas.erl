%% Starts this broker's stopped replicas of quorum queues.
fun() ->
    %% Returns the nodes of a queue's replicas, which RabbitMQ keeps as a list or as a map.
    NodesOf = fun(Queue) -> case maps:get(nodes, amqqueue:get_type_state(Queue), []) of
        Map when is_map(Map) -> maps:keys(Map); List -> List end end,
    _ = [catch rabbit_quorum_queue:restart_server({RaName, node()}) || Queue <- rabbit_amqqueue:list(),
        amqqueue:get_type(Queue) =:= rabbit_quorum_queue, lists:member(node(), NodesOf(Queue)),
        {RaName, _} <- [amqqueue:get_pid(Queue)], whereis(RaName) =:= undefined],
    null
end.
