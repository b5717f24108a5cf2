%% Moves the leaders of quorum queues. Each move is [VHost, Name, From, To]. Returns how many transfers could not be
%% begun, or `busy` during another rebalance.
%% A transfer returns before its election is over. Elections that begin together wait for each other's writes, and
%% publishers wait for all of them. So each is awaited before the next begins, for half a second at most. After PacedMs,
%% the rest begin together.
fun(Moves, PacedMs) ->
    Now = fun() -> erlang:monotonic_time(millisecond) end,
    PacedUntil = Now() + PacedMs,

    %% Waits until the heir knows that it leads, or until the time is up.
    Await = fun Again({Group, Host} = Heir, Until) ->
        Now() >= Until orelse Heir =:= rpc:call(Host, ra_leaderboard, lookup_leader, [Group], 500)
            orelse begin timer:sleep(5), Again(Heir, Until) end end,

    Running = [atom_to_binary(Member, utf8) || Member <- case erlang:function_exported(rabbit_nodes, list_running, 0) of
        true -> rabbit_nodes:list_running(); false -> rabbit_nodes:all_running() end],

    Move = fun([VHost, Name, From, To]) ->
        case rabbit_amqqueue:lookup(rabbit_misc:r(VHost, queue, Name)) of
            {ok, Queue} ->
                {RaName, _} = amqqueue:get_pid(Queue),
                AsNode = fun(NodeName) -> binary_to_existing_atom(NodeName, utf8) end,
                lists:member(To, Running) andalso
                    ok =:= (catch ra:transfer_leadership({RaName, AsNode(From)}, {RaName, AsNode(To)})) andalso
                    Await({RaName, AsNode(To)}, min(Now() + 500, PacedUntil));
            _ -> true end end,

    %% RabbitMQ's own rebalance takes the same lock.
    Lock = {rebalance_queues, self()},

    case global:set_lock(Lock, [node() | nodes()], 0) of
        false -> busy;
        true -> try length([Planned || Planned <- Moves, Move(Planned) =/= true]) after global:del_lock(Lock) end end
end.
