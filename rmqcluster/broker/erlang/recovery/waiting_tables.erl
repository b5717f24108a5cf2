%% Reports how many Mnesia tables each connected member is waiting for, and the state of this broker.
%% - `waiting`: the number for each member, or null if it does not answer. It is empty if Mnesia does not run here, as
%%   with Khepri. A table of which a member has no copy is not counted: `force_load_table` would wait for it for ever.
%% - `stands`: the broker neither runs, nor boots (`rabbit_boot`), nor waits for its peers under `pause_minority`
%%   (`rabbit_outside_app_process`).
%% - `partitioned`: RabbitMQ has recorded a network partition.
fun() ->
    Ask = fun(Node, Module, Function, Args) -> case rpc:call(Node, Module, Function, Args, 3000) of
        {badrpc, _} -> unknown; Answer -> Answer end end,
    Names = fun(Nodes) -> [atom_to_binary(Node, utf8) || Node <- Nodes] end,
    StandsStill = lists:all(fun(Name) -> whereis(Name) =:= undefined end,
        [rabbit, rabbit_boot, rabbit_outside_app_process]),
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
        _ -> #{members => [], connected => [], waiting => #{}} end,

    Facts#{stands => StandsStill, partitioned => Partitioned}
end.
