%% Reads what a running cluster holds and how its nodes are configured, to plan its adoption. A node that does not
%% answer is left out.
%% Bindings and HasKhepri are the funs in definitions/bindings.erl and khepri/is_enabled.erl.
fun(Bindings, HasKhepri) ->
    Text = fun(Term) when is_binary(Term) -> Term;
        (Term) -> unicode:characters_to_binary(io_lib:format("~0tp", [Term])) end,

    %% Reads one node. Its settings are returned as text, under their names in rabbitmq.conf.
    ReadNode = fun(Node) ->
        Call = fun(Module, Function, Args) -> erpc:call(Node, Module, Function, Args, 5000) end,
        Env = fun(Key, Default) -> Call(application, get_env, [rabbit, Key, Default]) end,
        LoadsDefinitions = Env(load_definitions, none) =/= none orelse Env(definitions, []) =/= []
            orelse Call(application, get_env, [rabbitmq_management, load_definitions, none]) =/= none,
        Discovery = proplists:get_value(peer_discovery_backend, Env(cluster_formation, []),
            rabbit_peer_discovery_classic_config),
        #{version => unicode:characters_to_binary(Call(rabbit_misc, version, [])),
          directory => unicode:characters_to_binary(Env(data_dir, Call(application, get_env, [mnesia, dir, ""]))),
          plugins => Call(rabbit_plugins, read_enabled, [Env(enabled_plugins_file, none)]),
          settings => #{
            cluster_partition_handling => Text(Env(cluster_partition_handling, ignore)),
            'cluster_formation.peer_discovery_backend' => Text(Discovery),
            load_definitions => Text(LoadsDefinitions),
            'loopback_users.guest' => Text(lists:member(<<"guest">>, Env(loopback_users, []))),
            'quorum_queue.continuous_membership_reconciliation.enabled' =>
                Text(Env(quorum_membership_reconciliation_enabled, false)),
            default_vhost => Text(Env(default_vhost, <<"/">>)),
            net_ticktime => Text(Call(net_kernel, get_net_ticktime, []))}} end,

    Nodes = [{Node, catch ReadNode(Node)} || Node <- [node() | nodes()]],
    Mirrored = [[VHost, element(4, amqqueue:get_name(Queue))] || VHost <- rabbit_vhost:list_names(),
        Queue <- rabbit_amqqueue:list(VHost), [_ | _] <- [catch amqqueue:get_slave_pids(Queue)]],
    %% RabbitMQ's export lacks the internal exchanges, so their names are added.
    Internal = [#{vhost => element(2, Name), name => element(4, Name), internal => true}
        || Exchange <- rabbit_exchange:list(),
        [{name, Name}, {internal, true}] <- [rabbit_exchange:info(Exchange, [name, internal])]],
    Definitions = maps:update_with(exchanges, fun(Exported) ->
        Exported ++ Internal end, rabbit_definitions:all_definitions()),
    #{definitions => Definitions#{bindings => Bindings()}, khepri => HasKhepri(),
        nodes => maps:from_list([Entry || {_, Facts} = Entry <- Nodes, is_map(Facts)]), mirrored => Mirrored}
end.
