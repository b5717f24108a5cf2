%% Takes a forgotten node out of these streams, each given as [VHost, Name], and out of the stream coordinator.
%% RabbitMQ 3.10 would keep the node as a voter of the coordinator. It also refuses to delete a replica on a node that
%% is down, unless the coordinator is asked directly.
fun(NodeName, Streams) ->
    Node = binary_to_atom(NodeName, utf8),
    _ = code:ensure_loaded(rabbit_stream_coordinator),

    Delete = fun(VHost, Name) ->
        {ok, Queue} = rabbit_amqqueue:lookup(rabbit_misc:r(VHost, queue, Name)),
        rabbit_stream_coordinator:delete_replica(maps:get(name, amqqueue:get_type_state(Queue)), Node) end,

    _ = [catch Delete(VHost, Name) || [VHost, Name] <- Streams],
    _ = (catch ra:remove_member({rabbit_stream_coordinator, node()}, {rabbit_stream_coordinator, Node})),
    null
end.
