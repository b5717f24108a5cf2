%% Makes the local replicas the only ones, and returns the names of those for which that failed.
%% Nothing is taken from a member that is connected now, whatever was known before.
fun(LostNames) ->
    Lost = [binary_to_atom(Text, utf8) || Text <- LostNames],
    [] = [N || N <- nodes(), lists:member(N, Lost)],
    _ = [code:ensure_loaded(M) || M <- [rabbit_quorum_queue, ra_server_proc, rabbit_amqqueue]],

    Change = fun(Id, Clusters) -> sys:replace_state(Id, fun({Name, Data}) ->
        {Name, list_to_tuple([case Part of
            #{cluster := Cluster, cfg := _} -> Part#{cluster := Clusters(Cluster)};
            _ -> Part end || Part <- tuple_to_list(Data)])} end) end,

    Until = fun Again(_, 0) -> {error, timeout};
        Again(Try, Left) -> case catch Try() of
            ok -> ok;
            _ -> timer:sleep(100), Again(Try, Left - 1) end end,

    ByHand = fun(Id, [Other | _]) ->
        _ = Change(Id, fun(Cluster) -> maps:with([Id], Cluster) end),
        _ = (catch ra:trigger_election(Id)),
        Leads = Until(fun() -> {error, not_member} = ra:remove_member(Id, Other), ok end, 50),
        case Leads of
            ok ->
                _ = Change(Id, fun(Cluster) -> Cluster#{Other => maps:get(Id, Cluster)} end),
                Until(fun() ->
                    {ok, _, _} = ra:remove_member(Id, Other), {ok, [Id], Id} = ra:members(Id, 1000), ok end, 50);
            _ -> Leads end end,

    Alone = fun(Id) ->
        case ra_server_proc:local_state_query(Id, members, 5000) of
            {ok, [Id], _} -> ok;
            {ok, Listed, _} ->
                case erlang:function_exported(ra_server_proc, force_shrink_members_to_current_member, 1) of
                true -> ra_server_proc:force_shrink_members_to_current_member(Id);
                false -> ByHand(Id, lists:delete(Id, Listed)) end;
            Trouble -> Trouble end end,

    Nodes = fun(Q) -> case maps:get(nodes, amqqueue:get_type_state(Q), []) of
        Map when is_map(Map) -> maps:keys(Map); List -> List end end,

    Shrink = fun(Q) ->
        {resource, VHost, queue, Name} = QName = amqqueue:get_name(Q),
        case erlang:function_exported(rabbit_quorum_queue, force_shrink_member_to_current_member, 2) of
            true -> rabbit_quorum_queue:force_shrink_member_to_current_member(VHost, Name);
            false ->
                {Ra, _} = amqqueue:get_pid(Q),
                ok = Alone({Ra, node()}),
                Update = fun(Q1) -> amqqueue:set_pid(
                    amqqueue:set_type_state(Q1, maps:put(nodes, [node()], amqqueue:get_type_state(Q1))),
                        {Ra, node()}) end,
                _ = rabbit_misc:execute_mnesia_transaction(fun() -> rabbit_amqqueue:update(QName, Update) end),
                ok end end,

    Coordinator = {rabbit_stream_coordinator, node()},
    Coordinated = whereis(rabbit_stream_coordinator) =:= undefined orelse (catch Alone(Coordinator)) =:= ok,
    All = rabbit_amqqueue:list(),

    _ = [catch rabbit_stream_coordinator:delete_replica(maps:get(name, amqqueue:get_type_state(Q)), N) || Q <- All,
        amqqueue:get_type(Q) =:= rabbit_stream_queue, lists:member(node(), Nodes(Q)),
        N <- Nodes(Q), lists:member(N, Lost)],

    Local = [Q || Q <- All, amqqueue:get_type(Q) =:= rabbit_quorum_queue,
        lists:member(node(), Nodes(Q)), Nodes(Q) =/= [node()]],
    Keys = [{Q, rpc:async_call(node(), erlang, apply, [Shrink, [Q]])} || Q <- Local],
    Failed = [element(4, amqqueue:get_name(Q)) || {Q, Key} <- Keys, rpc:yield(Key) =/= ok],
    [<<"the stream coordinator">> || not Coordinated] ++ Failed
end.
