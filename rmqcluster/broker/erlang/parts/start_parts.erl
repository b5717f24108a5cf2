%% Starts these stopped parts of this broker, each given as [Kind, VHost, Name] (see down_parts.erl). It does not wait;
%% the next inspection shows the result.
%% Each part starts in a process of its own, because loading its data may take longer than any deadline.
%% StartCoordinator is streams/start_coordinator.erl.
fun(Parts, StartCoordinator) ->
    ready = rabbit_boot_state:get(),
    false = rabbit_maintenance:is_being_drained_local_read(node()),
    WatchMs = 600000,
    CrashCountsSeconds = 3600,
    FilesOfAReplica = 8,

    %% Tells whether a sound replica could work here: files can be written, Ra's writers run, and processes are left. Ra
    %% does not pass on why a start failed, so a replica is blamed for a crash only if this check passes. The
    %% supervisor's disk probe would not do: it needs neither free space nor any of the broker's file descriptors.
    CouldWork = fun() ->
        Probes = [filename:join(rabbit:data_dir(), lists:concat(["rmqcluster-probe", erlang:unique_integer()]))
            || _ <- lists:seq(1, FilesOfAReplica)],
        Written = lists:usort([file:write_file(Probe, <<"probe">>, [raw, sync]) || Probe <- Probes]),
        lists:foreach(fun file:delete/1, Probes),
        Written =:= [ok] andalso is_pid(whereis(ra_log_wal)) andalso is_pid(whereis(ra_log_segment_writer))
            andalso erlang:system_info(process_count) < 0.9 * erlang:system_info(process_limit)
    end,
    %% Tells whether the replica crashes within WatchMs.
    Crashes = fun(RaName) ->
        Monitor = monitor(process, RaName),
        receive
            {'DOWN', Monitor, _, _, {shutdown, _}} -> false;
            {'DOWN', Monitor, _, _, Reason} -> not lists:member(Reason, [normal, shutdown])
        after WatchMs -> false
        end
    end,
    %% Returns one of a replica's counters, which remain after it has stopped. RabbitMQ 3.10 has none of these.
    Counter = fun(Server, Name, IfUnknown) ->
        case catch ra:key_metrics(Server) of #{Name := Value} -> Value; _ -> IfUnknown end
    end,
    %% Stops a replica for good. With an empty `config` file it cannot be started, and the check before the next boot
    %% finds the member damaged.
    Disable = fun(Server, UId) ->
        ok = ra:stop_server(quorum_queues, Server),
        Directory = ra_env:server_data_dir(quorum_queues, UId),
        Config = filename:join(Directory, "config"),
        _ = file:copy(Config, filename:join(Directory, "config.log-was-shortened")),
        file:write_file(Config, <<>>, [raw, sync])
    end,
    %% Restarts a replica, and records a crash for down_parts.erl. One that comes back without entries that it had
    %% committed is disabled, and counts as crashed too.
    StartReplica = fun({RaName, _} = Server) ->
        UId = ra_directory:uid_of(quorum_queues, RaName),
        CrashKey = {rmqcluster_crashed_until, RaName, UId},
        persistent_term:erase(CrashKey),
        Committed = min(Counter(Server, last_written_index, 0), Counter(Server, last_applied, 0)),
        HasCrashed = case ra:restart_server(quorum_queues, Server) of
            ok ->
                Pid = whereis(RaName),
                IsShorter = Counter(Server, last_index, Committed) < Committed,
                %% Another crash resets the counters too, so a shorter log counts only if the replica still runs.
                case IsShorter andalso is_pid(Pid) andalso is_process_alive(Pid) of
                    true -> Disable(Server, UId), true;
                    false -> Crashes(RaName)
                end;
            {error, {already_started, _}} -> Crashes(RaName);
            {error, Error} ->
                not lists:member(Error, [system_not_started, eacces, eio, emfile, enfile, enomem, enospc, edquot])
        end,
        %% RabbitMQ 3.10 lacks `rabbit:data_dir/0`, and could not rebuild the replica either.
        HasCrashed andalso erlang:function_exported(rabbit, data_dir, 0) andalso CouldWork()
            andalso persistent_term:put(CrashKey, erlang:monotonic_time(second) + CrashCountsSeconds)
    end,

    %% Starts federation links. RabbitMQ skips what is not federated, and what has its links on another member.
    StartLinks = fun
        (x_links) -> [catch rabbit_federation_exchange:create(none, Exchange) || Exchange <- rabbit_exchange:list()];
        (q_links) -> [catch rabbit_federation_queue:startup(Queue) || Queue <- rabbit_amqqueue:list()]
    end,

    Start = fun
        ([<<"vhost">>, VHost, _]) ->
            rabbit_vhost_sup_sup:start_vhost(VHost);
        ([<<"listener">>, _, Port]) ->
            [supervisor:restart_child(Sup, Id)
                || Sup <- [rabbit_sup, rabbit_mqtt_sup, rabbit_stomp_sup, rabbit_stream_sup], is_pid(whereis(Sup)),
                   {Id, undefined, _, [tcp_listener_sup]} <- supervisor:which_children(Sup),
                   lists:suffix(":" ++ binary_to_list(Port), atom_to_list(Id))];
        ([<<"shovels">>, _, _]) ->
            %% This supervisor starts the shovels that no other member runs.
            supervisor:restart_child(rabbit_shovel_sup, rabbit_shovel_dyn_worker_sup_sup);
        ([<<"federation">>, _, _]) ->
            Started = [Id || Sup <- [rabbit_federation_sup, rabbit_exchange_federation_sup, rabbit_queue_federation_sup],
                is_pid(whereis(Sup)), Id <- [x_links, q_links], {ok, _} <- [supervisor:restart_child(Sup, Id)]],
            lists:foreach(StartLinks, Started);
        ([<<"coordinator">>, _, _]) ->
            StartCoordinator();
        ([<<"replica">>, VHost, Name]) ->
            {ok, Queue} = rabbit_amqqueue:lookup(rabbit_misc:r(VHost, queue, Name)),
            StartReplica({element(1, amqqueue:get_pid(Queue)), node()})
    end,
    lists:foreach(fun(Part) -> spawn(fun() -> Start(Part) end) end, Parts)
end.
