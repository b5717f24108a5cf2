%% Returns a broker's members, alarms, accounts, virtual hosts and cluster ids. `ours` is rmqcluster's record of the
%% provisioning, and `queues` is the number of queues in the placeholder vhost of a founding.
%% Do not call it on a broker that has just begun to boot. The query for users loads the registry of feature flags, the
%% boot does the same, and the two deadlock (seen on 3.10.8).
fun(FoundingVHost) ->
    true = is_pid(whereis(rabbit)),
    _ = code:ensure_loaded(rabbit_nodes),
    %% Calls a function of rabbit_nodes by its new name, or by its old one on a release that lacks the new.
    ListNodes = fun(New, Old) -> case erlang:function_exported(rabbit_nodes, New, 0) of
        true -> rabbit_nodes:New(); false -> rabbit_nodes:Old() end end,
    Names = fun(Nodes) -> [atom_to_binary(Node, utf8) || Node <- Nodes] end,
    Parameter = fun(Name) -> case (fun(ParameterKey) -> case catch rabbit_runtime_parameters:value_global(atom_to_binary(ParameterKey)) of ParameterValue when is_tuple(ParameterValue); ParameterValue =:= not_found -> rabbit_runtime_parameters:value_global(ParameterKey); ParameterValue -> ParameterValue end end)(Name) of
        not_found -> null; Value -> Value end end,
    Users = [proplists:get_value(user, User) || User <- rabbit_auth_backend_internal:list_users()],

    #{
        members => Names(ListNodes(list_members, all)), running => Names(ListNodes(list_running, all_running)),
        ours => Parameter(rmqcluster), broker_cluster_id => Parameter(internal_cluster_id), users => Users,
        alarms => [iolist_to_binary([atom_to_list(Resource), " ", atom_to_list(Node)])
            || {{resource_limit, Resource, Node}, _} <- rabbit_alarm:get_alarms()],
        vhosts => rabbit_vhost:list_names(), queues => length(rabbit_amqqueue:list(FoundingVHost))}
end.
