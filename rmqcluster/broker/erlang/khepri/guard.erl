%% Protects this member's plugin data while RabbitMQ moves to Khepri, which stops Mnesia and deletes the files that it
%% does not know. Leader is the process in move.erl that directs the move, and ReadOwnPlugins is plugin_tables.erl.
%% It exits with {ended, Failures}, which lists the plugins that could not be restarted.
fun(Leader, ReadOwnPlugins) ->
    Monitor = monitor(process, Leader),
    #{tables := Unmigrated, plugins := Plugins} = ReadOwnPlugins(),
    Tables = [Name || #{name := Name} <- Unmigrated],
    Directory = rabbit:data_dir(),

    %% Keep a hard link to each open dets file, such as MQTT's retained messages, in `msg_stores`, which RabbitMQ
    %% spares.
    Links = [{File, filename:join([Directory, "msg_stores", filename:basename(File)])}
        || Store <- dets:all() -- mnesia:system_info(tables), File <- [dets:info(Store, filename)],
        is_list(File), filename:dirname(File) =:= Directory],

    [begin file:delete(Link), ok = file:make_link(File, Link) end || {File, Link} <- Links],
    %% Block the writers of the tables that are not migrated, report that, and wait for the end of the move.
    Block = fun(Table) -> ok = mnesia_tm:block_tab(Table), mnesia_controller:block_table(Table) end,
    Leader ! {self(), catch lists:foreach(Block, Tables)},
    receive finish -> ok; {'DOWN', Monitor, _, _, _} -> timer:sleep(5000) end,
    %% Put the files back.
    [begin file:make_link(Link, File), file:delete(Link) end || {File, Link} <- Links],
    Restart = fun(App) -> catch rabbit:stop_apps([App]), catch rabbit:start_apps([App]) end,

    %% If Mnesia still runs, there was no move, and the writers go on. Otherwise they would wait for ever, so they are
    %% killed and the plugins restarted.
    exit({ended, case mnesia:system_info(is_running) of
        yes -> [catch mnesia_tm:unblock_tab(Table) || Table <- Tables], [];
        _ ->
            [exit(Writer, kill) || Writer <- processes(),
                {current_function, {mnesia_tm, rec, _}} <- [process_info(Writer, current_function)]],
            [{node(), App, Result} || #{name := App} <- Plugins, Result <- [Restart(App)], Result =/= ok] end})
end.
