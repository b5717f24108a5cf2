%% Removes these quorum queues' replicas from a node, all at once.
%% `rabbitmq-queues shrink` of 4.3 refuses a node that is not a running member.
fun(NodeName, Queues) ->
    Node = binary_to_atom(NodeName, utf8),
    Keys = [rpc:async_call(node(), rabbit_quorum_queue, delete_member, [VHost, Name, Node]) || [VHost, Name] <- Queues],
    _ = [rpc:yield(Key) || Key <- Keys],
    null
end.
