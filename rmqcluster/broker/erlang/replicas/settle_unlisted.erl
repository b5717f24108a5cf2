%% Settles this broker's replicas of these quorum queues, each given as [VHost, Name], whose records do not list this
%% broker. Returns [VHost, Name, Reason] for each one that was left as it is.
%%
%% RabbitMQ adds a replica in three steps: it starts it, adds it to the Raft group, and lists it in the queue's record.
%% It removes one from the group, then from the record, and then deletes it. Whoever is interrupted in between leaves an
%% unlisted replica, and RabbitMQ refuses to add another on that member (`already_started`).
%%
%% The group decides. A replica that it counts stays, and the record is corrected. One that it does not count moves to
%% `kept-replicas`: after a forced shrink, it may hold messages that the group lacks.
fun(Queues) ->
    TimeoutMs = 3000,
    %% Stops the replica, and checks that nobody has added it to the group meanwhile. Once stopped it confirms nothing,
    %% so from then on the group cannot come to depend on its files.
    Stop = fun({RaName, _} = Server, Listed) ->
        WasRunning = is_pid(whereis(RaName)),
        _ = ra:stop_server(quorum_queues, Server),
        undefined = whereis(RaName),
        case catch rmqcluster_removal:standing(Server, Listed) of
            outsider -> ok;
            _ ->
                _ = WasRunning andalso ra:restart_server(quorum_queues, Server),
                error(members_are_changing)
        end
    end,
    Settle = fun(VHost, Name) ->
        {ok, Queue} = rabbit_amqqueue:lookup(rabbit_misc:r(VHost, queue, Name)),
        {RaName, _} = amqqueue:get_pid(Queue),
        Server = {RaName, node()},
        Nodes = case amqqueue:get_type_state(Queue) of
            #{nodes := #{} = ByNode} -> maps:keys(ByNode);
            #{nodes := InOrder} -> InOrder
        end,
        Listed = [{RaName, Node} || Node <- Nodes],
        UId = ra_directory:uid_of(quorum_queues, RaName),
        case UId =:= undefined orelse lists:member(Server, Listed)
            orelse rmqcluster_removal:standing(Server, Listed) of
            true -> ok;
            {member, {_, LeaderNode}} ->
                erpc:call(LeaderNode, rabbit_quorum_queue, repair_amqqueue_nodes, [VHost, Name], TimeoutMs);
            outsider ->
                Stop(Server, Listed),
                UId = ra_directory:uid_of(quorum_queues, RaName),
                rmqcluster_removal:set_aside(UId),
                ok = ra:force_delete_server(quorum_queues, Server)
        end
    end,
    ready = rabbit_boot_state:get(),
    lists:append([try Settle(VHost, Name) of _ -> []
        catch _:Reason -> [[VHost, Name, unicode:characters_to_binary(io_lib:format("~0tP", [Reason, 10]))]]
        end || [VHost, Name] <- Queues])
end.
