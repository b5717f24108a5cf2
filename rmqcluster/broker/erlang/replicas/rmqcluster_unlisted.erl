%% Settles this broker's replicas of quorum queues whose records do not list this broker.
%%
%% RabbitMQ adds a replica in three steps: it starts it, adds it to the Raft group, and lists it in the queue's record.
%% It removes one from the group, then from the record, and then deletes it. Whoever is interrupted in between leaves an
%% unlisted replica, and RabbitMQ refuses to add another on that member (`already_started`).
%%
%% The group decides. A replica that it counts stays, and the record is corrected. One that it does not count moves to
%% `kept-replicas`: after a forced shrink, it may hold messages that the group lacks.
-module(rmqcluster_unlisted).
-export([settle/1]).

answer_ms() -> 3000.

%% Each of Queues is [VHost, Name]. Returns [VHost, Name, Reason] for each replica that was left as it is.
settle(Queues) ->
    ready = rabbit_boot_state:get(),
    lists:flatmap(fun refusals/1, Queues).

refusals([VHost, Name]) ->
    try settle(VHost, Name) of
        _ -> []
    catch _:Reason -> [[VHost, Name, unicode:characters_to_binary(io_lib:format("~0tP", [Reason, 10]))]]
    end.

settle(VHost, Name) ->
    Queue = rmqcluster_queue_records:fetch(VHost, Name),
    RaName = rmqcluster_ra:name(Queue),
    Server = {RaName, node()},
    Listed = [{RaName, Node} || Node <- rmqcluster_queue_records:replica_nodes(Queue)],
    UId = rmqcluster_ra:uid(RaName),
    case UId =:= undefined orelse lists:member(Server, Listed) orelse rmqcluster_removal:standing(Server, Listed) of
        true -> ok;
        {member, {_, LeaderNode}} ->
            erpc:call(LeaderNode, rabbit_quorum_queue, repair_amqqueue_nodes, [VHost, Name], answer_ms());
        outsider ->
            stop(Server, Listed),
            UId = rmqcluster_ra:uid(RaName),
            rmqcluster_removal:set_aside(UId),
            ok = ra:force_delete_server(quorum_queues, Server)
    end.

%% Stops the replica, and checks that nobody has added it to the group meanwhile. Once stopped it confirms nothing, so
%% from then on the group cannot come to depend on its files.
stop({RaName, _} = Server, Listed) ->
    WasRunning = is_pid(whereis(RaName)),
    _ = ra:stop_server(quorum_queues, Server),
    undefined = whereis(RaName),
    case catch rmqcluster_removal:standing(Server, Listed) of
        outsider -> ok;
        _ ->
            _ = WasRunning andalso ra:restart_server(quorum_queues, Server),
            error(members_are_changing)
    end.
