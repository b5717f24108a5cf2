%% Returns which members the queues need. It asks no other node and no queue, since either may not answer.
%% - `voters` maps a member to a replicated queue that has no majority without it. If this broker's own replica does not
%%   vote, it is not counted.
%% - `in_use` maps a member to a durable queue that lives on it alone, and that a client of this broker uses. A quorum
%%   queue or a stream whose only replica is on this broker always counts as being in use.
%% - `traffic` has [Member, Label, Count] for durable classic queues, as classic_use.erl counts it.
%% - `clients` is the number of connections, and `links` the result of federation/survey.erl.
%% The arguments are the funs of those two files.
fun(ClassicUse, SurveyLinks) ->
    Label = fun(Queue) -> {resource, VHost, _, Name} = amqqueue:get_name(Queue), <<VHost/binary, " ", Name/binary>> end,
    NodesOf = fun(Queue) -> case maps:get(nodes, amqqueue:get_type_state(Queue), []) of
        Map when is_map(Map) -> maps:keys(Map); List -> List end end,
    Votes = fun(Queue) -> case amqqueue:get_pid(Queue) of
        {RaName, _} ->
            whereis(RaName) =/= undefined andalso case ets:lookup(ra_state, RaName) of
                [{_, _, Membership}] -> Membership =/= promotable andalso Membership =/= non_voter;
                _ -> true end;
        _ -> true end end,

    %% rabbit_amqqueue:list/0 asks all members whether they run.
    AllQueues = try rabbit_db_queue:get_all() catch error:undef -> rabbit_amqqueue:list() end,
    Queues = [Queue || Queue <- AllQueues, amqqueue:is_durable(Queue), not is_pid(amqqueue:get_exclusive_owner(Queue))],
    Replicated = [{Queue, NodesOf(Queue)} || Queue <- Queues, amqqueue:get_type(Queue) =/= rabbit_classic_queue],
    Needed = [{Node, Label(Queue)} || {Queue, [_, _ | _] = Nodes} <- Replicated,
        Voters <- [Nodes -- [node() || not Votes(Queue)]], 2 * (length(Voters) - 1) =< length(Nodes), Node <- Voters],
    Single = [{node(), Label(Queue)} || {Queue, Nodes} <- Replicated, Nodes =:= [node()]],
    Classic = [Queue || Queue <- Queues, amqqueue:get_type(Queue) =:= rabbit_classic_queue,
        is_pid(amqqueue:get_pid(Queue))],
    #{attached := Attached, traffic := Traffic} = ClassicUse(Classic, AllQueues),
    Home = fun(Queue) -> node(amqqueue:get_pid(Queue)) end,
    InUse = Single ++ [{Home(Queue), Label(Queue)} || Queue <- Attached],
    #{node => node(),
      voters => maps:from_list(Needed),
      in_use => maps:from_list(lists:reverse(lists:sort(InUse))),
      traffic => [[Home(Queue), Label(Queue), Count] || {Queue, Count} <- Traffic],
      clients => length(rabbit_networking:local_connections()) + length(rabbit_networking:local_non_amqp_connections()),
      links => SurveyLinks()}
end.
