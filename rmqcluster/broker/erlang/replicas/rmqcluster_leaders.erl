%% Moves the leaders of quorum queues.
-module(rmqcluster_leaders).
-export([move/2, give_up/0]).

election_ms() -> 500.
poll_ms() -> 5.

%% Each of Moves is [VHost, Name, From, To]. Returns how many transfers could not be begun, or `busy` during another
%% rebalance.
%% A transfer returns before its election is over. Elections that begin together wait for each other's writes, and
%% publishers wait for all of them. So each is awaited before the next begins, for half a second at most. After PacedMs,
%% the rest begin together.
move(Moves, PacedMs) ->
    PacedUntil = now_ms() + PacedMs,
    Running = lists:map(fun erlang:atom_to_binary/1, rmqcluster_metadata:running()),
    Lock = {rebalance_queues, self()},  % RabbitMQ's own rebalance takes the same lock.
    case global:set_lock(Lock, [node() | nodes()], 0) of
        false -> busy;
        true ->
            try length([Move || Move <- Moves, not move(Move, Running, PacedUntil)])
            after global:del_lock(Lock)
            end
    end.

move([VHost, Name, From, To], Running, PacedUntil) ->
    case rabbit_amqqueue:lookup(rabbit_misc:r(VHost, queue, Name)) of
        {ok, Queue} ->
            RaName = rmqcluster_ra:name(Queue),
            lists:member(To, Running)
                andalso ok =:= (catch ra:transfer_leadership(server(RaName, From), server(RaName, To)))
                andalso await_election(server(RaName, To), min(now_ms() + election_ms(), PacedUntil));
        _ -> true
    end.

server(RaName, NodeName) -> {RaName, binary_to_existing_atom(NodeName)}.

%% Waits until the heir knows that it leads, or until the time is up.
await_election({RaName, Node} = Heir, Until) ->
    now_ms() >= Until orelse Heir =:= rpc:call(Node, ra_leaderboard, lookup_leader, [RaName], election_ms())
        orelse begin timer:sleep(poll_ms()), await_election(Heir, Until) end.

now_ms() -> erlang:monotonic_time(millisecond).

%% Before this broker stops, hands the leaders of its quorum queues in turn to the other members that run and are not
%% drained, and that of Khepri too. Returns the number of queues for which it tried a transfer.
give_up() ->
    %% Stop RabbitMQ's statistics now. Their handler ends with a call to the application controller, which answers
    %% nobody while the VM stops, so every stop would take five seconds longer (3.10.8). A broker without statistics has
    %% no such handler.
    _ = gen_event:delete_handler(rabbit_event, rabbit_mgmt_db_handler, []),
    Heirs = rabbit_maintenance:filter_out_drained_nodes_local_read(rmqcluster_metadata:running() -- [node()]),
    Transfers = hand_over(rmqcluster_queue_records:led_here(), Heirs, 0),
    _ = Heirs =/= [] andalso (catch rabbit_khepri:transfer_leadership(Heirs)),  % Older releases lack this function.
    Transfers.

%% Turn counts the transfers, and rotates through the possible heirs.
hand_over([], _, Turn) -> Turn;
hand_over([Queue | Queues], Heirs, Turn) ->
    case lists:sort([Node || Node <- rmqcluster_queue_records:replica_nodes(Queue), lists:member(Node, Heirs)]) of
        [] -> hand_over(Queues, Heirs, Turn);
        Candidates ->
            RaName = rmqcluster_ra:name(Queue),
            Heir = lists:nth(Turn rem length(Candidates) + 1, Candidates),
            _ = (catch ra:transfer_leadership({RaName, node()}, {RaName, Heir})),
            hand_over(Queues, Heirs, Turn + 1)
    end.
