%% Reports how many Mnesia tables each connected member is waiting for, and the state of this broker.
%% - `waiting`: the number for each member, or null if it does not answer. It is empty if Mnesia does not run here, as
%%   with Khepri. A table of which a member has no copy is not counted: `force_load_table` would wait for it for ever.
%% - `stands`: the broker neither runs, nor boots (`rabbit_boot`), nor waits for its peers under `pause_minority`
%%   (`rabbit_outside_app_process`).
%% - `partitioned`: RabbitMQ has recorded a network partition.
%% - `reaches`, `running`: only from a broker that is paused. They say to whom it and each node that it reaches are
%%   connected, and on which of those nodes RabbitMQ runs.
fun() ->
    Ask = fun(Node, Module, Function, Args) -> case rpc:call(Node, Module, Function, Args, 3000) of
        {badrpc, _} -> unknown; Answer -> Answer end end,
    Names = fun(unknown) -> []; (Nodes) -> [atom_to_binary(Node, utf8) || Node <- Nodes] end,
    Processes = [Name || Name <- [rabbit, rabbit_boot, rabbit_outside_app_process], whereis(Name) =/= undefined],
    Partitioned = case (catch gen_server:call(rabbit_node_monitor, partitions, 3000)) of [_ | _] ->
        true; _ -> false end,

    Facts = case (catch mnesia:system_info(is_running)) of
        yes ->
            Connected = mnesia:system_info(running_db_nodes),
            CountWaiting = fun(Node) -> case Ask(Node, mnesia, system_info, [tables]) of
                unknown -> null;
                Tables -> length([Table || Table <- Tables,
                    Ask(Node, mnesia, table_info, [Table, where_to_read]) =:= nowhere,
                    Ask(Node, mnesia, table_info, [Table, storage_type]) =/= unknown]) end end,
            #{members => Names(mnesia:system_info(db_nodes)), connected => Names(Connected),
              waiting => maps:from_list([{Node, CountWaiting(Node)} || Node <- Connected])};
        no when Processes =:= [rabbit_outside_app_process] ->
            Reached = nodes([this, visible]),
            Reaches = [{Node, Names(Ask(Node, erlang, nodes, [[this, visible]]))} || Node <- Reached],
            #{members => Names(Ask(node(), rabbit_mnesia, cluster_nodes, [all])), connected => [], waiting => #{},
              reaches => maps:from_list(Reaches),
              running => Names([Node || {Node, [_ | _]} <- Reaches, Ask(Node, rabbit, is_running, []) =:= true])};
        _ -> #{members => [], connected => [], waiting => #{}} end,

    Facts#{stands => Processes =:= [], partitioned => Partitioned}
end.
