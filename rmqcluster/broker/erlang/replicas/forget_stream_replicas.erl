%% Takes a forgotten node out of these streams, and out of their coordinator.
%% 3.10 keeps the forgotten node as a voter of the stream coordinator, and refuses to delete replicas on nodes that are
%% down unless the coordinator itself is asked.
fun(NodeName, Streams) ->
    Node = binary_to_atom(NodeName, utf8),
    _ = code:ensure_loaded(rabbit_stream_coordinator),

    Delete = fun(VHost, Name) ->
        {ok, Q} = rabbit_amqqueue:lookup(rabbit_misc:r(VHost, queue, Name)),
        rabbit_stream_coordinator:delete_replica(maps:get(name, amqqueue:get_type_state(Q)), Node) end,

    _ = [catch Delete(VHost, Name) || [VHost, Name] <- Streams],
    _ = (catch ra:remove_member({rabbit_stream_coordinator, node()}, {rabbit_stream_coordinator, Node})),
    null
end.
