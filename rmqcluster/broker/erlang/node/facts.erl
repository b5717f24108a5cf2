%% A broker's members, alarms, accounts, virtual hosts and cluster ids.
%% Not for a broker that has just begun to boot: a query for its users loads its registry of feature flags. The boot
%% does the same, and both deadlock (seen on 3.10.8).
fun(FoundingVHost) ->
    true = is_pid(whereis(rabbit)),
    _ = code:ensure_loaded(rabbit_nodes),
    Fun = fun(New, Old) -> case erlang:function_exported(rabbit_nodes, New, 0) of
        true -> rabbit_nodes:New(); false -> rabbit_nodes:Old() end end,
    Text = fun(Nodes) -> [atom_to_binary(Node, utf8) || Node <- Nodes] end,
    Global = fun(Name) -> case rabbit_runtime_parameters:value_global(Name) of
        not_found -> null; Value -> Value end end,
    Users = [proplists:get_value(user, User) || User <- rabbit_auth_backend_internal:list_users()],

    #{
        members => Text(Fun(list_members, all)), running => Text(Fun(list_running, all_running)),
        ours => Global(rmqcluster), broker_cluster_id => Global(internal_cluster_id), users => Users,
        alarms => [iolist_to_binary([atom_to_list(What), " ", atom_to_list(Node)])
            || {{resource_limit, What, Node}, _} <- rabbit_alarm:get_alarms()],
        vhosts => rabbit_vhost:list_names(), queues => length(rabbit_amqqueue:list(FoundingVHost))}
end.
