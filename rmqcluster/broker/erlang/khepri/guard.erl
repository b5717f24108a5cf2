%% Guards this member's plugin data until Leader has ended the move. ReadOwnPlugins is plugin_tables.erl.
%% The deletion spares `msg_stores`. A writer that Mnesia has blocked waits for ever once Mnesia is gone.
fun(Leader, ReadOwnPlugins) ->
    Watch = monitor(process, Leader),
    #{tables := Found, plugins := Plugins} = ReadOwnPlugins(),
    Tables = [Name || #{name := Name} <- Found],
    Directory = rabbit:data_dir(),

    Links = [{File, filename:join([Directory, "msg_stores", filename:basename(File)])}
        || Store <- dets:all() -- mnesia:system_info(tables), File <- [dets:info(Store, filename)],
        is_list(File), filename:dirname(File) =:= Directory],

    [begin file:delete(Link), ok = file:make_link(File, Link) end || {File, Link} <- Links],
    Block = fun(Table) -> ok = mnesia_tm:block_tab(Table), mnesia_controller:block_table(Table) end,
    Leader ! {self(), catch lists:foreach(Block, Tables)},
    receive finish -> ok; {'DOWN', Watch, _, _, _} -> timer:sleep(5000) end,
    [begin file:make_link(Link, File), file:delete(Link) end || {File, Link} <- Links],
    Restart = fun(App) -> catch rabbit:stop_apps([App]), catch rabbit:start_apps([App]) end,

    exit({ended, case mnesia:system_info(is_running) of
        yes -> [catch mnesia_tm:unblock_tab(Table) || Table <- Tables], [];
        _ ->
            [exit(Writer, kill) || Writer <- processes(),
                {current_function, {mnesia_tm, rec, _}} <- [process_info(Writer, current_function)]],
            [{node(), App, Why} || #{name := App} <- Plugins, Why <- [Restart(App)], Why =/= ok] end})
end.
