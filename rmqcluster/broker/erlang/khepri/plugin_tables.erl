%% What this node's plugins keep outside the queues. broker/replicas/plugin_tables.py explains how that is found.
fun() ->
    Attribute = rabbit_mnesia_tables_to_khepri_db,
    Runs = (catch mnesia:system_info(is_running)) =:= yes,
    Own = try proplists:get_keys(rabbit_table:definitions()) catch error:undef -> [] end,
    Others = case Runs of true -> lists:sort(mnesia:system_info(tables) -- [schema | Own]); false -> [] end,
    Apps = lists:sort([App || {App, _, _} <- application:which_applications(),
        {ok, Needs} <- [application:get_key(App, applications)], App =:= rabbit orelse lists:member(rabbit, Needs)]),
    Chunk = fun(Beam, Name) -> case beam_lib:chunks(Beam, [Name]) of {ok, {_, [{_, Items}]}} -> Items; _ -> [] end end,
    Listed = fun(Beams) -> [case Item of {Table, _} -> Table; _ -> Item end
        || Beam <- Beams, {Key, Items} <- Chunk(Beam, attributes), Key =:= Attribute, Item <- Items] end,
    BeamsIn = fun(Directory) -> [filename:join(Directory, File) || File <- filelib:wildcard("*.beam", Directory)] end,

    Read = fun() ->
        Enabled = [{App, Beams, Listed(Beams)} || App <- Apps, App =/= rabbit orelse Others =/= [],
            Beams <- [BeamsIn(filename:dirname(code:where_is_file(atom_to_list(App) ++ ".app")))]],
        Left = Others -- lists:append([Tables || {_, _, Tables} <- Enabled]),
        Installed = [filename:join([Place, Name, "ebin"]) || Left =/= [],
            {ok, Path} <- [application:get_env(rabbit, plugins_dir)], Place <- string:lexemes(Path, ":"),
            Name <- filelib:wildcard("*", Place)],
        Users = [{App, lists:member({mnesia, start, 0}, Calls)
            orelse lists:member({rabbit_mnesia, start_mnesia, 1}, Calls)}
            || {App, Beams, []} <- Enabled, App =/= rabbit,
            Calls <- [lists:append([Chunk(Beam, imports) || Beam <- Beams])],
            lists:keymember(mnesia, 1, Calls) orelse lists:keymember(rabbit_table, 1, Calls)],
        {Left -- Listed(lists:flatmap(BeamsIn, Installed)), Users} end,

    {Unmigrated, Plugins} = case persistent_term:get(rmqcluster_plugin_tables, none) of
        {Apps, Others, Known} -> Known;
        _ -> Fresh = Read(), persistent_term:put(rmqcluster_plugin_tables, {Apps, Others, Fresh}), Fresh end,

    Describe = fun(Name) ->
        Info = fun(Item) -> mnesia:table_info(Name, Item) end,
        OnDisk = Info(disc_copies) ++ Info(disc_only_copies),
        #{name => Name, holders => OnDisk ++ Info(ram_copies), on_disk => OnDisk, is_local => Info(local_content),
          rows => case Info(where_to_read) =:= node() of true -> Info(size); false -> null end,
          is_blocked => is_tuple(Info(where_to_commit))} end,

    Size = fun(Store) -> lists:sum([N || N <- [dets:info(Store, size), ets:info(Store, size)], is_integer(N)]) end,
    Retained = [[VHost, Size(Store)] || lists:member(rabbitmq_mqtt, Apps), VHost <- rabbit_vhost:list_names(),
        Store <- [catch rabbit_mqtt_util:vhost_name_to_table_name(VHost)], is_atom(Store)],
    Counts = fun(#{on_disk := Disks}) ->
        erlang:module_loaded(rabbit_khepri) orelse Plugins =/= [] andalso Disks =/= [] end,

    #{tables => lists:filter(Counts, lists:map(Describe, Unmigrated)), retained => Retained, mnesia_runs => Runs,
      mnesia_nodes => case Runs of true -> mnesia:system_info(db_nodes); false -> [] end,
      plugins => [#{name => App, starts_mnesia => Starts} || {App, Starts} <- Plugins]}
end.
