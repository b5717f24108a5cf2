%% Moves the leaders of quorum queues.
-module(rmqcluster_leaders).
-export([move/2]).

election_ms() -> 500.
held_election_ms() -> 5000.
poll_ms() -> 5.

%% Each of Moves is [VHost, Name, From, To]. Returns how many transfers could not be begun, or `busy` during another
%% rebalance.
%% A transfer returns before its election is over. Elections that begin together wait for each other's writes, and
%% publishers wait for all of them. So each is awaited before the next begins, for half a second at most. After PacedMs,
%% the rest begin together, except those for which other queues have to be suspended (rmqcluster_held_feeders.erl).
move(Moves, PacedMs) ->
    Running = lists:map(fun erlang:atom_to_binary/1, rmqcluster_metadata:running()),
    Routes = maps:from_list([{VHost, rmqcluster_held_feeders:routes(VHost)} || VHost <- lists:usort(lists:map(fun erlang:hd/1, Moves))]),
    PacedUntil = now_ms() + PacedMs,
    Lock = {rebalance_queues, self()},  % RabbitMQ's own rebalance takes the same lock.
    case global:set_lock(Lock, [node() | nodes()], 0) of
        false -> busy;
        true ->
            try length([Move || [VHost, _, _, To] = Move <- Moves,
                                not (lists:member(To, Running) andalso move(Move, maps:get(VHost, Routes), PacedUntil))])
            after global:del_lock(Lock)
            end
    end.

move([VHost, Name, From, To], Routes, PacedUntil) ->
    case rabbit_amqqueue:lookup(rabbit_misc:r(VHost, queue, Name)) of
        {ok, Queue} ->
            [Leader, Heir] = [{rmqcluster_ra:name(Queue), binary_to_existing_atom(Node)} || Node <- [From, To]],
            HasTime = now_ms() < PacedUntil,
            case rmqcluster_held_feeders:feeders(Queue, Routes) of
                [] -> transfer(Leader, Heir, [Heir], min(now_ms() + election_ms(), PacedUntil));
                Feeders ->
                    %% Dead letters go to the old leader for a while, which passes them on once it knows the new one.
                    Transfer = fun() -> transfer(Leader, Heir, [Heir, Leader], now_ms() + held_election_ms()) end,
                    HasTime andalso rmqcluster_held_feeders:while_held(Feeders, Leader, Transfer)
            end;
        _ -> true
    end.

%% Tells whether the transfer has begun, once each of Witnesses knows that the heir leads, or the time is up.
transfer(Leader, Heir, Witnesses, Until) ->
    ok =:= (catch ra:transfer_leadership(Leader, Heir))
        andalso lists:all(fun(Witness) -> await_election(Witness, Heir, Until) end, Witnesses).

await_election({RaName, Node} = Witness, Heir, Until) ->
    now_ms() >= Until orelse Heir =:= rpc:call(Node, ra_leaderboard, lookup_leader, [RaName], election_ms())
        orelse begin timer:sleep(poll_ms()), await_election(Witness, Heir, Until) end.

now_ms() -> erlang:monotonic_time(millisecond).
