%% Reports what this node's plugins keep outside the queues: the Mnesia tables that a move to Khepri would not migrate,
%% the plugins that use Mnesia, and the number of retained MQTT messages in each vhost.
%% broker/replicas/plugin_tables.py explains the method.
fun() ->
    Attribute = rabbit_mnesia_tables_to_khepri_db,
    MnesiaRuns = (catch mnesia:system_info(is_running)) =:= yes,
    RabbitTables = try proplists:get_keys(rabbit_table:definitions()) catch error:undef -> [] end,
    OtherTables = case MnesiaRuns of
        true -> lists:sort(mnesia:system_info(tables) -- [schema | RabbitTables]); false -> [] end,
    %% The running applications that are RabbitMQ or its plugins.
    Apps = lists:sort([App || {App, _, _} <- application:which_applications(),
        {ok, Needs} <- [application:get_key(App, applications)], App =:= rabbit orelse lists:member(rabbit, Needs)]),
    Chunk = fun(Beam, Name) -> case beam_lib:chunks(Beam, [Name]) of {ok, {_, [{_, Items}]}} -> Items; _ -> [] end end,
    %% Returns the tables that these compiled modules declare as migrated to Khepri.
    Declared = fun(Beams) -> [case Item of {Table, _} -> Table; _ -> Item end
        || Beam <- Beams, {Key, Items} <- Chunk(Beam, attributes), Key =:= Attribute, Item <- Items] end,
    BeamsIn = fun(Directory) -> [filename:join(Directory, File) || File <- filelib:wildcard("*.beam", Directory)] end,

    %% Returns the tables that no module declares, not even one of a disabled plugin, and {Plugin, StartsMnesia} for
    %% each running plugin that calls Mnesia but declares no table.
    Examine = fun() ->
        Enabled = [{App, Beams, Declared(Beams)} || App <- Apps, App =/= rabbit orelse OtherTables =/= [],
            Beams <- [BeamsIn(filename:dirname(code:where_is_file(atom_to_list(App) ++ ".app")))]],
        Undeclared = OtherTables -- lists:append([Tables || {_, _, Tables} <- Enabled]),
        Installed = [filename:join([PluginsDir, Name, "ebin"]) || Undeclared =/= [],
            {ok, Path} <- [application:get_env(rabbit, plugins_dir)], PluginsDir <- string:lexemes(Path, ":"),
            Name <- filelib:wildcard("*", PluginsDir)],
        MnesiaUsers = [{App, lists:member({mnesia, start, 0}, Calls)
            orelse lists:member({rabbit_mnesia, start_mnesia, 1}, Calls)}
            || {App, Beams, []} <- Enabled, App =/= rabbit,
            Calls <- [lists:append([Chunk(Beam, imports) || Beam <- Beams])],
            lists:keymember(mnesia, 1, Calls) orelse lists:keymember(rabbit_table, 1, Calls)],
        {Undeclared -- Declared(lists:flatmap(BeamsIn, Installed)), MnesiaUsers} end,

    %% Reading the modules is slow, so the result is kept until the plugins or the tables change.
    {Unmigrated, Plugins} = case persistent_term:get(rmqcluster_plugin_tables, none) of
        {Apps, OtherTables, Cached} -> Cached;
        _ -> Fresh = Examine(), persistent_term:put(rmqcluster_plugin_tables, {Apps, OtherTables, Fresh}), Fresh end,

    %% Describes a table. Only a node that reads its own copy counts the rows.
    Describe = fun(Name) ->
        Info = fun(Item) -> mnesia:table_info(Name, Item) end,
        OnDisk = Info(disc_copies) ++ Info(disc_only_copies),
        #{name => Name, holders => OnDisk ++ Info(ram_copies), on_disk => OnDisk, is_local => Info(local_content),
          rows => case Info(where_to_read) =:= node() of true -> Info(size); false -> null end,
          is_blocked => is_tuple(Info(where_to_commit))} end,

    Size = fun(Store) ->
        lists:sum([Count || Count <- [dets:info(Store, size), ets:info(Store, size)], is_integer(Count)]) end,
    Retained = [[VHost, Size(Store)] || lists:member(rabbitmq_mqtt, Apps), VHost <- rabbit_vhost:list_names(),
        Store <- [catch rabbit_mqtt_util:vhost_name_to_table_name(VHost)], is_atom(Store)],
    %% Without Khepri (before 3.13), RabbitMQ has undeclared tables of its own. A table then counts only if it is on
    %% disk and a plugin uses Mnesia.
    IsRelevant = fun(#{on_disk := Disks}) ->
        erlang:module_loaded(rabbit_khepri) orelse Plugins =/= [] andalso Disks =/= [] end,

    #{tables => lists:filter(IsRelevant, lists:map(Describe, Unmigrated)), retained => Retained,
      mnesia_runs => MnesiaRuns,
      mnesia_nodes => case MnesiaRuns of true -> mnesia:system_info(db_nodes); false -> [] end,
      plugins => [#{name => App, starts_mnesia => Starts} || {App, Starts} <- Plugins]}
end.
