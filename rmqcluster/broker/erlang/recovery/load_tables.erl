%% Forces this member to load from its own disk the Mnesia tables for which it is waiting for other members. It does not
%% wait for the loading.
fun() ->
    _ = [spawn(mnesia, force_load_table, [Table]) || Table <- mnesia:system_info(tables),
        mnesia:table_info(Table, where_to_read) =:= nowhere, mnesia:table_info(Table, storage_type) =/= unknown],
    null
end.
