%% Returns which members the queues need. It asks no other node and no queue, since either may not answer.
%% - `voters` maps a member to a replicated queue that has no majority without it. If this broker's own replica does not
%%   vote, it is not counted.
%% - `only_copies` has the first durable queue that lives on this broker alone, and is in use. A quorum queue or a stream
%%   with one replica always counts as being in use.
%% - `clients` is the number of connections.
fun() ->
    Label = fun(Queue) -> {resource, VHost, _, Name} = amqqueue:get_name(Queue), <<VHost/binary, " ", Name/binary>> end,
    NodesOf = fun(Queue) -> case maps:get(nodes, amqqueue:get_type_state(Queue), []) of
        Map when is_map(Map) -> maps:keys(Map); List -> List end end,
    Votes = fun(Queue) -> case amqqueue:get_pid(Queue) of
        {RaName, _} ->
            whereis(RaName) =/= undefined andalso case ets:lookup(ra_state, RaName) of
                [{_, _, Membership}] -> Membership =/= promotable andalso Membership =/= non_voter;
                _ -> true end;
        _ -> true end end,
    %% A classic queue monitors the channels that consume from it or have published to it.
    IsInUse = fun(Pid) -> case process_info(Pid, monitors) of
        {monitors, Monitors} -> [Client || {process, Client} <- Monitors, is_pid(Client)] =/= [];
        undefined -> false end end,

    Queues = [Queue || Queue <- rabbit_amqqueue:list(), amqqueue:is_durable(Queue),
        not is_pid(amqqueue:get_exclusive_owner(Queue))],
    Replicated = [{Queue, NodesOf(Queue)} || Queue <- Queues, amqqueue:get_type(Queue) =/= rabbit_classic_queue],
    Needed = [{Node, Label(Queue)} || {Queue, [_, _ | _] = Nodes} <- Replicated,
        Voters <- [Nodes -- [node() || not Votes(Queue)]], 2 * (length(Voters) - 1) =< length(Nodes), Node <- Voters],
    Classic = [Queue || Queue <- Queues, amqqueue:get_type(Queue) =:= rabbit_classic_queue,
        Pid <- [amqqueue:get_pid(Queue)], is_pid(Pid), node(Pid) =:= node(), IsInUse(Pid)],
    Single = [Queue || {Queue, Nodes} <- Replicated, Nodes =:= [node()]],
    #{voters => maps:from_list(Needed),
      only_copies => lists:sublist(lists:sort(lists:map(Label, Classic ++ Single)), 1),
      clients => length(rabbit_networking:local_connections()) + length(rabbit_networking:local_non_amqp_connections())}
end.
