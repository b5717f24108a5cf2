%% Reads what a running cluster holds and how its nodes are configured, to plan its adoption.
-module(rmqcluster_adoption).
-export([read/0]).

answer_ms() -> 5000.

%% A node that does not answer is left out.
read() ->
    Nodes = [{Node, Facts} || Node <- [node() | nodes()], Facts <- [catch installation(Node)], is_map(Facts)],
    Mirrored = [[VHost, Name] || Queue <- rmqcluster_queue_records:up(),
        [_ | _] <- [catch amqqueue:get_slave_pids(Queue)], {resource, VHost, _, Name} <- [amqqueue:get_name(Queue)]],
    #{definitions => definitions(), khepri => rmqcluster_metadata:is_khepri(), nodes => maps:from_list(Nodes),
      mirrored => Mirrored}.

%% RabbitMQ's export lacks the internal exchanges, so their names are added.
definitions() ->
    Internal = [maps:with([vhost, name, internal], Row)
        || #{internal := true} = Row <- lists:map(fun rmqcluster_rows:exchange/1, rabbit_exchange:list())],
    #{exchanges := Exchanges} = Exported = rabbit_definitions:all_definitions(),
    Exported#{exchanges := Exchanges ++ Internal, bindings => rmqcluster_rows:bindings()}.

installation(Node) ->
    Directory = setting(Node, data_dir, call(Node, application, get_env, [mnesia, dir, ""])),
    #{version => unicode:characters_to_binary(call(Node, rabbit_misc, version, [])),
      directory => unicode:characters_to_binary(Directory),
      plugins => call(Node, rabbit_plugins, read_enabled, [setting(Node, enabled_plugins_file, none)]),
      settings => maps:map(fun(_, Value) -> text(Value) end, settings(Node))}.

%% Returns a node's settings under their names in rabbitmq.conf.
settings(Node) ->
    Formation = setting(Node, cluster_formation, []),
    #{cluster_partition_handling => setting(Node, cluster_partition_handling, ignore),
      'cluster_formation.peer_discovery_backend' =>
          proplists:get_value(peer_discovery_backend, Formation, rabbit_peer_discovery_classic_config),
      load_definitions => setting(Node, load_definitions, none) =/= none orelse setting(Node, definitions, []) =/= []
          orelse call(Node, application, get_env, [rabbitmq_management, load_definitions, none]) =/= none,
      'loopback_users.guest' => lists:member(<<"guest">>, setting(Node, loopback_users, [])),
      'quorum_queue.continuous_membership_reconciliation.enabled' =>
          setting(Node, quorum_membership_reconciliation_enabled, false),
      default_vhost => setting(Node, default_vhost, <<"/">>),
      net_ticktime => call(Node, net_kernel, get_net_ticktime, [])}.

setting(Node, Key, Default) -> call(Node, application, get_env, [rabbit, Key, Default]).

call(Node, Module, Function, Arguments) -> erpc:call(Node, Module, Function, Arguments, answer_ms()).

text(Term) when is_binary(Term) -> Term;
text(Term) -> unicode:characters_to_binary(io_lib:format("~0tp", [Term])).
