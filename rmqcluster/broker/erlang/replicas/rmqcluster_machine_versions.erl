%% Finds the quorum queues that run an old version of their state machine, and has them upgrade it.
-module(rmqcluster_machine_versions).
-export([behind/2, local/0]).

asking_ms() -> 15000.
answer_ms() -> 1000.

%% Returns [VHost, Name, Version] for each quorum queue whose state machine is not known to run version Minimum. Version
%% is null if no replica reports one. Replicas learn a version from their log, so the highest one counts.
%% With Elect, each such queue's leader hands over to another replica: Ra asks the replicas for their versions only
%% after an election, or while one of them has yet to answer.
behind(Minimum, Elect) ->
    Members = rmqcluster_metadata:members(),
    Answers = maps:values(rmqcluster_code:answers(Members, rmqcluster_machine_versions, local, [], asking_ms())),
    Behind = [{Queue, Version} || Queue <- rmqcluster_queue_records:replicated(),
        {RaName, _} <- [amqqueue:get_pid(Queue)],
        Version <- [lists:max([-1 | [maps:get(RaName, Answer, -1) || Answer <- Answers]])], Version < Minimum],
    _ = Elect andalso spawn(fun() -> [catch hand_over(Queue, Members) || {Queue, _} <- Behind] end),
    [rmqcluster_queue_records:names(Queue) ++ [case Version of -1 -> null; _ -> Version end]
        || {Queue, Version} <- Behind].

hand_over(Queue, Members) ->
    {ok, Replicas, Leader} = ra:members(amqqueue:get_pid(Queue), answer_ms()),
    lists:any(fun(Heir) -> ok =:= (catch ra:transfer_leadership(Leader, Heir)) end,
        [Replica || {_, Node} = Replica <- Replicas -- [Leader], lists:member(Node, Members)]).

%% Maps the Ra name of each running replica on this node to the version of the state machine that it has in effect.
local() ->
    maps:from_list([{RaName, Version} || {RaName, _} <- ra_directory:list_registered(quorum_queues),
        is_pid(whereis(RaName)), #{effective_machine_version := Version}
            <- [ra_counters:counters({RaName, node()}, [effective_machine_version])]]).
