%% Returns the fields of `ExchangeLinks` for this broker, or null if it has no link for a federated exchange.
fun() ->
    %% This also lists the links that wait to reconnect, and have no process.
    Statuses = [Status || is_pid(whereis(rabbit_federation_status)), Row <- rabbit_federation_status:status(),
        #{type := exchange} = Status <- [maps:from_list(Row)]],
    case Statuses of
        [] -> null;
        _ ->
            #{count => length(Statuses),
              cluster_name => rabbit_nodes:cluster_name(),
              is_named => (fun(ParameterKey) -> case catch rabbit_runtime_parameters:value_global(atom_to_binary(ParameterKey)) of ParameterValue when is_tuple(ParameterValue); ParameterValue =:= not_found -> rabbit_runtime_parameters:value_global(ParameterKey); ParameterValue -> ParameterValue end end)(cluster_name) =/= not_found,
              is_named_at_boot => application:get_env(rabbit, cluster_name) =/= undefined,
              drain_disconnects => erlang:function_exported(rabbit_federation_exchange_link, reconnect_all, 0)}
    end
end.
