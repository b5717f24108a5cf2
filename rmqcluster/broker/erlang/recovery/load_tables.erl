%% Begins to load the waiting Mnesia tables from this member's own disk.
fun() ->
    _ = [spawn(mnesia, force_load_table, [T]) || T <- mnesia:system_info(tables),
        mnesia:table_info(T, where_to_read) =:= nowhere, mnesia:table_info(T, storage_type) =/= unknown],
    null
end.
