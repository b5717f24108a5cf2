%% Returns "VHost Name" for each quorum queue of which this member has a replica that the queue's record does not list.
%% It reads only local data, so it also works without a majority.
fun() ->
    IsUnlisted = fun(Queue) ->
        {RaName, _} = amqqueue:get_pid(Queue),
        Nodes = case maps:get(nodes, amqqueue:get_type_state(Queue), []) of
            Map when is_map(Map) -> maps:keys(Map); List -> List end,
        not lists:member(node(), Nodes) andalso ra_directory:uid_of(quorum_queues, RaName) =/= undefined end,

    %% A broker that boots or is paused may list no queues at all.
    true = rabbit:is_running(),
    [<<VHost/binary, " ", Name/binary>> || Queue <- rabbit_amqqueue:list(),
        amqqueue:get_type(Queue) =:= rabbit_quorum_queue, IsUnlisted(Queue),
        {resource, VHost, queue, Name} <- [amqqueue:get_name(Queue)]]
end.
