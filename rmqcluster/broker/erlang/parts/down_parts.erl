%% Lists the parts of this broker that do not work, and the repairs that were tried (see count_try.erl). A part is a
%% virtual host, a listener, a plugin's shovels or federation links, a replica, or this broker's server of the stream
%% coordinator, and has the fields of `DownPart`. `down` is null if they cannot be read.
%% `unlisted` has [VHost, Name] for each quorum queue that has a replica here, although its record does not say so.
%% QuorumQueues has {RaServer, QueueName, Nodes} for each quorum queue. A broker that is booting or drained stops parts
%% on purpose, so it lists none.
fun(QuorumQueues) ->
    Now = erlang:monotonic_time(second),

    %% To tell a slow recovery of a vhost from one that hangs, add up the work (Erlang's reductions) of its processes.
    %% They form a chain, in which each waits for the next through a link or a monitor. An idle server is no part of it,
    %% and neither is a registered process, which works for others too.
    AtRest = [{gen_server, loop}, {gen_server, loop_hibernate}, {gen_server2, process_next_msg}, {erlang, hibernate}],
    SumReductions = fun
        Again([], Reductions) -> lists:sum(maps:values(Reductions));
        Again([Pid | Rest], Reductions) when is_pid(Pid), node(Pid) =:= node(), not is_map_key(Pid, Reductions) ->
            case process_info(Pid, [registered_name, current_function, reductions, links, monitors]) of
                [{_, []}, {_, {Module, Function, _}}, {_, Count}, {_, Links}, {_, Monitors}] ->
                    case lists:member({Module, Function}, AtRest) of
                        true -> Again(Rest, Reductions#{Pid => 0});
                        false -> Again(Links ++ [Other || {_, Other} <- Monitors] ++ Rest, Reductions#{Pid => Count})
                    end;
                _ -> Again(Rest, Reductions)
            end;
        Again([_ | Rest], Reductions) -> Again(Rest, Reductions)
    end,
    %% All recoveries are counted together: they share the pool of workers, and a restart would interrupt each of them.
    Work = fun
        ([]) -> 0;
        (Sups) -> SumReductions([Pid || Sup <- [whereis(worker_pool_sup) | Sups], is_pid(Sup),
            {links, Linked} <- [process_info(Sup, links)], Pid <- Linked], #{})
    end,
    %% Returns the vhosts that are down: `starting` if they have a supervisor, and otherwise `stopped`.
    VHosts = fun() ->
        Down = [{VHost, rabbit_vhost_sup_sup:get_vhost_sup(VHost)}
            || VHost <- rabbit_vhost:list_names(), not rabbit_vhost_sup_sup:is_vhost_alive(VHost)],
        WorkDone = Work([Sup || {_, {ok, Sup}} <- Down]),
        [#{kind => vhost, vhost => VHost, state => starting, work => WorkDone} || {VHost, {ok, _}} <- Down]
            ++ [#{kind => vhost, vhost => VHost, state => stopped} || {VHost, {error, _}} <- Down]
    end,

    %% Returns the listeners that have died (`stopped`), and those that should be open but are not (`closed`).
    Listeners = fun() ->
        Owners = [{App, Sup} || {App, Sup} <- [{rabbit, rabbit_sup}, {rabbitmq_mqtt, rabbit_mqtt_sup},
            {rabbitmq_stomp, rabbit_stomp_sup}, {rabbitmq_stream, rabbit_stream_sup}], is_pid(whereis(Sup))],
        %% An Erlang supervisor still lists a child that it has given up on. The child's id ends with the port.
        DeadPorts = [list_to_integer(lists:last(string:split(atom_to_list(Id), ":", trailing))) || {_, Sup} <- Owners,
            Children <- [catch gen_server:call(Sup, which_children, 500)], is_list(Children),
            {Id, undefined, _, [tcp_listener_sup]} <- Children],
        Configured = [if is_tuple(Address) -> element(2, Address); true -> Address end
            || {App, _} <- Owners, Key <- [tcp_listeners, ssl_listeners], Address <- application:get_env(App, Key, [])],
        HttpPorts = [Port || {listener, _, Protocol, _, _, Port, _} <- rabbit_networking:node_listeners(node()),
            lists:prefix("http", atom_to_list(Protocol))],
        %% A suspended listener has no address.
        Open = [Port || {Ref, _} <- ranch_server:get_listener_sups(), {_, Port} <- [catch ranch_server:get_addr(Ref)]],
        Closed = lists:usort(Configured ++ HttpPorts) -- (Open ++ DeadPorts),
        [#{kind => listener, name => integer_to_binary(Port), state => State}
            || {State, Ports} <- [{stopped, lists:usort(DeadPorts)}, {closed, Closed}], Port <- Ports,
               is_integer(Port), Port > 0]
    end,

    %% These processes run the shovels and the federation links. Before RabbitMQ 4.2.9 and 4.3.3, they end for good if
    %% Khepri does not answer when a peer is lost.
    LinkSupervisors = [rabbit_shovel_dyn_worker_sup_sup, x_links, q_links],
    PluginStates = fun(Sup) ->
        case catch gen_server:call(Sup, which_children, 500) of
            {'EXIT', _} -> [silent];
            Children -> [stopped || {Id, undefined, _, _} <- Children, lists:member(Id, LinkSupervisors)]
        end
    end,
    Plugins = fun() ->
        Owners = [{shovels, [rabbit_shovel_sup]},
            {federation, [rabbit_federation_sup, rabbit_exchange_federation_sup, rabbit_queue_federation_sup]}],
        [#{kind => Kind, state => State} || {Kind, Sups} <- Owners,
            [State | _] <- [lists:append([PluginStates(Sup) || Sup <- Sups, is_pid(whereis(Sup))])]]
    end,

    Loading = [element(1, Row) || Row <- ets:tab2list(ra_state), lists:member(element(2, Row), [init, recover])],
    %% stale/rmqcluster_stale.erl finds the replicas that have the log of a deleted queue.
    Diverged = [RaName || {RaName, UId} <- maps:to_list(application:get_env(rmqcluster, diverged, #{})),
        (catch ra_directory:uid_of(quorum_queues, RaName)) =:= UId],
    %% Describes a replica of a quorum queue that has diverged, is stopped or is still loading. start_parts.erl records
    %% its crashes.
    Replica = fun(RaName, {resource, VHost, queue, Name}) ->
        CrashKey = {rmqcluster_crashed_until, RaName, catch ra_directory:uid_of(quorum_queues, RaName)},
        Part = #{kind => replica, vhost => VHost, name => Name,
            has_crashed => persistent_term:get(CrashKey, Now) > Now},
        case {lists:member(RaName, Diverged), whereis(RaName)} of
            {true, _} -> Part#{state => damaged, evidence => <<"the log was that of a deleted queue">>};
            {false, undefined} -> Part#{state => stopped};
            {false, Pid} -> Part#{state => starting, process => list_to_binary(pid_to_list(Pid))}
        end
    end,
    Replicas = fun() ->
        [Replica(RaName, Resource) || {{RaName, _}, Resource, Nodes} <- QuorumQueues,
            whereis(RaName) =:= undefined orelse lists:member(RaName, Loading) orelse lists:member(RaName, Diverged),
            lists:member(node(), Nodes)]
    end,

    %% Returns [Part] if the stream's replica has a mark of damage that still applies; it fails if there is no mark.
    %% broker/node/stream_files.py leaves these marks before the boot, and explains their fields.
    StreamDamage = fun(Queue) ->
        #{name := Id, nodes := Nodes} = State = amqqueue:get_type_state(Queue),
        PathOf = fun(File) -> filename:join(osiris_log:directory(#{name => Id}), File) end,
        {ok, Json} = prim_file:read_file(PathOf("rmqcluster-damage.json")),
        #{<<"evidence">> := Evidence, <<"index_before">> := IndexBefore, <<"index_after">> := IndexAfter,
          <<"index_after_begins">> := Begins, <<"retained_bytes">> := Retained} = rabbit_json:decode(Json),
        {ok, Index} = file:open(PathOf(IndexAfter), [read, raw, binary]),
        Beginning = file:read(Index, byte_size(base64:decode(Begins))),
        ok = file:close(Index),
        #{retention := Retention} = rabbit_stream_queue:update_stream_conf(Queue, State),
        {resource, VHost, queue, Name} = amqqueue:get_name(Queue),
        [#{kind => stream, state => damaged, vhost => VHost, name => Name, evidence => Evidence}
            || lists:member(node(), Nodes), filelib:is_regular(PathOf(IndexBefore)),
               Beginning =:= {ok, base64:decode(Begins)},
               Retained =< proplists:get_value(max_bytes, Retention, Retained)]
    end,
    Streams = fun() ->
        [Part || {ok, Directory} <- [application:get_env(osiris, data_dir)],
            filelib:wildcard("*/rmqcluster-damage.json", unicode:characters_to_list(Directory)) =/= [],
            Queue <- rabbit_amqqueue:list(), amqqueue:get_type(Queue) =:= rabbit_stream_queue,
            [Part] <- [catch StreamDamage(Queue)]]
    end,

    %% The stream coordinator is down here if it does not run, although it has files here or another server counts on it.
    %% Otherwise the cluster has never had a stream, or this member is new and RabbitMQ is about to add it.
    Coordinator = fun() ->
        Name = rabbit_stream_coordinator,
        IsExpected = fun() ->
            ra_directory:uid_of(coordination, Name) =/= undefined orelse lists:member({Name, node()}, [Server
                || {ok, {ok, Servers, _}} <- erpc:multicall(nodes(), ra, members, [{local, Name}, 1000], 1000),
                   Server <- Servers])
        end,
        [#{kind => coordinator, state => stopped} || whereis(Name) =:= undefined, IsExpected()]
    end,

    %% A diverged replica has a repair of its own.
    Unlisted = fun() ->
        Elsewhere = [Queue || {_, _, Nodes} = Queue <- QuorumQueues, not lists:member(node(), Nodes)],
        Here = maps:from_list([Entry || Elsewhere =/= [], Entry <- ra_directory:list_registered(quorum_queues)]),
        [[VHost, Name] || {{RaName, _}, {resource, VHost, queue, Name}, _} <- Elsewhere,
            is_map_key(RaName, Here), not lists:member(RaName, Diverged)]
    end,

    Serves = rabbit_boot_state:get() =:= ready andalso not rabbit_maintenance:is_being_drained_local_read(node()),
    Kinds = [VHosts, Listeners, Plugins, Replicas, Streams, Coordinator],
    #{down => try [Part || Serves, PartsOfKind <- Kinds, Part <- PartsOfKind()] catch _:_ -> null end,
      unlisted => try [Queue || Serves, Queue <- Unlisted()] catch _:_ -> [] end,
      tries => [[Kind, Label, Now - At]
          || {Kind, Label, At, Until} <- application:get_env(rmqcluster, repair_tries, []), Until > Now]}
end.
