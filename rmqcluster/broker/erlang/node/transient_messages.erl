%% Returns this node's classic queues with messages that would not outlast its restart, and how many those are.
%% Exclusive queues are left out, since they end with their connections.
fun() ->
    [#{vhost => VHost, queue => Name, messages => Transient}
        || Q <- rabbit_amqqueue:list(),
        amqqueue:get_type(Q) =:= rabbit_classic_queue,
        amqqueue:qnode(Q) =:= node(),
        amqqueue:get_exclusive_owner(Q) =:= none,
        {resource, VHost, queue, Name} <- [amqqueue:get_name(Q)],
        Counts <- [maps:from_list(rabbit_amqqueue:info(Q, [messages, messages_persistent]))],
        Transient <- [maps:get(messages, Counts) - maps:get(messages_persistent, Counts)],
        Transient > 0]
end.
