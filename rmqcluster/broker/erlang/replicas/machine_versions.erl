%% Returns [VHost, Name, Version] for each quorum queue whose state machine is not known to run version Minimum. Version
%% is null if no replica reports one. Replicas learn a version from their log, so the highest one counts.
%% With Elect, each such queue's leader hands over to another replica: Ra asks the replicas for their versions only
%% after an election, or while one of them has yet to answer.
%% Ask runs replica_versions.erl on the given nodes.
fun(Members, Ask, Minimum, Elect) ->
    Answers = maps:values(Ask(Members)),
    Behind = [{Queue, Version} || Queue <- rabbit_amqqueue:list_by_type(rabbit_quorum_queue),
        {Group, _} <- [amqqueue:get_pid(Queue)],
        Version <- [lists:max([-1 | [maps:get(Group, Answer, -1) || Answer <- Answers]])], Version < Minimum],

    HandOver = fun(Queue) ->
        case ra:members(amqqueue:get_pid(Queue), 1000) of
            {ok, Replicas, Leader} ->
                lists:any(fun(Heir) -> ok =:= (catch ra:transfer_leadership(Leader, Heir)) end,
                    [Replica || {_, Node} = Replica <- Replicas -- [Leader], lists:member(Node, Members)]);
            _ -> false end end,
    [spawn(fun() -> [catch HandOver(Queue) || {Queue, _} <- Behind] end) || Elect],

    [[VHost, Name, case Version of -1 -> null; _ -> Version end]
        || {Queue, Version} <- Behind, {resource, VHost, _, Name} <- [amqqueue:get_name(Queue)]]
end.
