%% Removes the replicas that these quorum queues have on a node, all in parallel. Each queue is given as [VHost, Name].
%% Failures are ignored.
%% It does not use `rabbitmq-queues shrink`, which on 4.3 refuses a node that is not a running member.
fun(NodeName, Queues) ->
    Node = binary_to_atom(NodeName, utf8),
    Requests = [rpc:async_call(node(), rabbit_quorum_queue, delete_member, [VHost, Name, Node])
        || [VHost, Name] <- Queues],
    _ = [rpc:yield(Request) || Request <- Requests],
    null
end.
