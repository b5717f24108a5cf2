%% Lists the parts of this broker that do not work, with the fields of `DownPart`, and the repairs that were tried.
%% A broker that boots or is drained stops parts on purpose, and lists none.
fun(QuorumQueues) ->
    Now = erlang:monotonic_time(second),

    %% A recovery is a chain of processes, each of which waits for the next by a link or a monitor. A server at rest is
    %% no part of it. Nor is one with a name, which works for others too.
    AtRest = [{gen_server, loop}, {gen_server, loop_hibernate}, {gen_server2, process_next_msg}, {erlang, hibernate}],
    Follow = fun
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
    %% All recoveries count together: they share the pool of workers, and a restart would interrupt each.
    Work = fun
        ([]) -> 0;
        (Sups) -> Follow([Pid || Sup <- [whereis(worker_pool_sup) | Sups], is_pid(Sup),
            {links, Linked} <- [process_info(Sup, links)], Pid <- Linked], #{})
    end,
    VHosts = fun() ->
        Down = [{VHost, rabbit_vhost_sup_sup:get_vhost_sup(VHost)}
            || VHost <- rabbit_vhost:list_names(), not rabbit_vhost_sup_sup:is_vhost_alive(VHost)],
        Done = Work([Sup || {_, {ok, Sup}} <- Down]),
        [#{kind => vhost, vhost => VHost, state => starting, work => Done} || {VHost, {ok, _}} <- Down]
            ++ [#{kind => vhost, vhost => VHost, state => stopped} || {VHost, {error, _}} <- Down]
    end,

    Listeners = fun() ->
        Owners = [{App, Sup} || {App, Sup} <- [{rabbit, rabbit_sup}, {rabbitmq_mqtt, rabbit_mqtt_sup},
            {rabbitmq_stomp, rabbit_stomp_sup}, {rabbitmq_stream, rabbit_stream_sup}], is_pid(whereis(Sup))],
        %% A supervisor keeps the child that it has given up on. Its id ends with the port.
        Died = [list_to_integer(lists:last(string:split(atom_to_list(Id), ":", trailing))) || {_, Sup} <- Owners,
            Children <- [catch gen_server:call(Sup, which_children, 500)], is_list(Children),
            {Id, undefined, _, [tcp_listener_sup]} <- Children],
        Configured = [if is_tuple(Address) -> element(2, Address); true -> Address end
            || {App, _} <- Owners, Key <- [tcp_listeners, ssl_listeners], Address <- application:get_env(App, Key, [])],
        Web = [Port || {listener, _, Protocol, _, _, Port, _} <- rabbit_networking:node_listeners(node()),
            lists:prefix("http", atom_to_list(Protocol))],
        %% A suspended listener has no address.
        Open = [Port || {Ref, _} <- ranch_server:get_listener_sups(), {_, Port} <- [catch ranch_server:get_addr(Ref)]],
        Closed = lists:usort(Configured ++ Web) -- (Open ++ Died),
        [#{kind => listener, name => integer_to_binary(Port), state => State}
            || {State, Ports} <- [{stopped, lists:usort(Died)}, {closed, Closed}], Port <- Ports,
               is_integer(Port), Port > 0]
    end,

    %% Before RabbitMQ 4.2.9 and 4.3.3, these children end for good if Khepri does not answer when a peer is lost.
    Mirrored = [rabbit_shovel_dyn_worker_sup_sup, x_links, q_links],
    PluginStates = fun(Sup) ->
        case catch gen_server:call(Sup, which_children, 500) of
            {'EXIT', _} -> [silent];
            Children -> [stopped || {Id, undefined, _, _} <- Children, lists:member(Id, Mirrored)]
        end
    end,
    Plugins = fun() ->
        Owners = [{shovels, [rabbit_shovel_sup]},
            {federation, [rabbit_federation_sup, rabbit_exchange_federation_sup, rabbit_queue_federation_sup]}],
        [#{kind => Kind, state => State} || {Kind, Sups} <- Owners,
            [State | _] <- [lists:append([PluginStates(Sup) || Sup <- Sups, is_pid(whereis(Sup))])]]
    end,

    Loading = [element(1, Row) || Row <- ets:tab2list(ra_state), lists:member(element(2, Row), [init, recover])],
    Replica = fun(Ra, {resource, VHost, queue, Name}) ->
        Crash = {rmqcluster_crashed_until, Ra, catch ra_directory:uid_of(quorum_queues, Ra)},
        Part = #{kind => replica, vhost => VHost, name => Name, has_crashed => persistent_term:get(Crash, Now) > Now},
        case whereis(Ra) of
            undefined -> Part#{state => stopped};
            Pid -> Part#{state => starting, process => list_to_binary(pid_to_list(Pid))}
        end
    end,
    Replicas = fun() ->
        [Replica(Ra, Resource) || {{Ra, _}, Resource, Nodes} <- QuorumQueues,
            whereis(Ra) =:= undefined orelse lists:member(Ra, Loading), lists:member(node(), Nodes)]
    end,

    %% broker/node/stream_files.py has left these marks before the boot, and explains their fields.
    StreamDamage = fun(Queue) ->
        #{name := Id, nodes := Nodes} = State = amqqueue:get_type_state(Queue),
        PathOf = fun(File) -> filename:join(osiris_log:directory(#{name => Id}), File) end,
        {ok, Json} = prim_file:read_file(PathOf("rmqcluster-damage.json")),
        #{<<"evidence">> := Evidence, <<"index_before">> := Before, <<"index_after">> := After,
          <<"index_after_begins">> := Begins, <<"retained_bytes">> := Retained} = rabbit_json:decode(Json),
        {ok, Index} = file:open(PathOf(After), [read, raw, binary]),
        Beginning = file:read(Index, byte_size(base64:decode(Begins))),
        ok = file:close(Index),
        #{retention := Retention} = rabbit_stream_queue:update_stream_conf(Queue, State),
        {resource, VHost, queue, Name} = amqqueue:get_name(Queue),
        [#{kind => stream, state => damaged, vhost => VHost, name => Name, evidence => Evidence}
            || lists:member(node(), Nodes), filelib:is_regular(PathOf(Before)),
               Beginning =:= {ok, base64:decode(Begins)},
               Retained =< proplists:get_value(max_bytes, Retention, Retained)]
    end,
    Streams = fun() ->
        [Part || {ok, Directory} <- [application:get_env(osiris, data_dir)],
            filelib:wildcard("*/rmqcluster-damage.json", unicode:characters_to_list(Directory)) =/= [],
            Queue <- rabbit_amqqueue:list(), amqqueue:get_type(Queue) =:= rabbit_stream_queue,
            [Part] <- [catch StreamDamage(Queue)]]
    end,

    Serves = rabbit_boot_state:get() =:= ready andalso not rabbit_maintenance:is_being_drained_local_read(node()),
    #{down => try [Part || Serves, Part <- VHosts() ++ Listeners() ++ Plugins() ++ Replicas() ++ Streams()]
            catch _:_ -> null end,
      tries => [[Kind, Label, Now - At]
          || {Kind, Label, At, Until} <- application:get_env(rmqcluster, repair_tries, []), Until > Now]}
end.
