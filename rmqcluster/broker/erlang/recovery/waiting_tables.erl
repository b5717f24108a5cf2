%% How many Mnesia tables each connected member waits for, and whether this broker stands still.
%% `rabbit_boot` is there while it boots, `rabbit_outside_app_process` while `pause_minority` waits for the peers.
%% A member whose Mnesia does not run, or that has none (Khepri), has no waiting table. A table whose only copy is
%% on an absent member cannot be loaded: `force_load_table` would wait for it forever.
fun() ->
    Ask = fun(N, M, F, A) -> case rpc:call(N, M, F, A, 3000) of {badrpc, _} -> unknown; Answer -> Answer end end,
    Names = fun(Nodes) -> [atom_to_binary(N, utf8) || N <- Nodes] end,
    Stands = lists:all(fun(Name) -> whereis(Name) =:= undefined end, [rabbit, rabbit_boot, rabbit_outside_app_process]),
    Partitioned = case (catch gen_server:call(rabbit_node_monitor, partitions, 3000)) of [_ | _] ->
        true; _ -> false end,

    Facts = case (catch mnesia:system_info(is_running)) of
        yes ->
            Connected = mnesia:system_info(running_db_nodes),
            Count = fun(N) -> case Ask(N, mnesia, system_info, [tables]) of
                unknown -> null;
                Tables -> length([T || T <- Tables, Ask(N, mnesia, table_info, [T, where_to_read]) =:= nowhere,
                    Ask(N, mnesia, table_info, [T, storage_type]) =/= unknown]) end end,
            #{members => Names(mnesia:system_info(db_nodes)), connected => Names(Connected),
              waiting => maps:from_list([{N, Count(N)} || N <- Connected])};
        _ -> #{members => [], connected => [], waiting => #{}} end,

    Facts#{stands => Stands, partitioned => Partitioned}
end.
