%% Moves leaders of quorum queues. Returns how many did not move, or `busy` during another rebalance.
%% A transfer returns before its election. Elections that begin together wait for each other's writes, and publishers
%% for all of them. So each is awaited, for half a second at most. When the time for that is up, the rest begin
%% together.
fun(Moves, PacedMs) ->
    Now = fun() -> erlang:monotonic_time(millisecond) end,
    PacedUntil = Now() + PacedMs,

    Await = fun Again({Group, Host} = Heir, Until) ->
        Now() >= Until orelse Heir =:= rpc:call(Host, ra_leaderboard, lookup_leader, [Group], 500)
            orelse begin timer:sleep(5), Again(Heir, Until) end end,

    Running = [atom_to_binary(N, utf8) || N <- case erlang:function_exported(rabbit_nodes, list_running, 0) of
        true -> rabbit_nodes:list_running(); false -> rabbit_nodes:all_running() end],

    Move = fun([VHost, Name, From, To]) ->
        case rabbit_amqqueue:lookup(rabbit_misc:r(VHost, queue, Name)) of
            {ok, Q} ->
                {Ra, _} = amqqueue:get_pid(Q),
                Node = fun(Text) -> binary_to_existing_atom(Text, utf8) end,
                lists:member(To, Running) andalso
                    ok =:= (catch ra:transfer_leadership({Ra, Node(From)}, {Ra, Node(To)})) andalso
                    Await({Ra, Node(To)}, min(Now() + 500, PacedUntil));
            _ -> true end end,

    Lock = {rebalance_queues, self()},

    case global:set_lock(Lock, [node() | nodes()], 0) of
        false -> busy;
        true -> try length([M || M <- Moves, Move(M) =/= true]) after global:del_lock(Lock) end end
end.
