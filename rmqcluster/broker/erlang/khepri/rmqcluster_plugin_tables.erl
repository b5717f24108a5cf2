%% Reports what plugins keep outside the queues. broker/replicas/plugin_tables.py explains the method.
-module(rmqcluster_plugin_tables).
-export([ask/1, local/0]).

answer_ms() -> 8000.

%% Maps those of Nodes that answer to their reports.
ask(Nodes) -> rmqcluster_code:answers(Nodes, rmqcluster_plugin_tables, local, [], answer_ms()).

%% Returns this node's Mnesia tables that a move to Khepri would not migrate, its plugins that use Mnesia, and the
%% number of retained MQTT messages in each vhost.
local() ->
    MnesiaRuns = (catch mnesia:system_info(is_running)) =:= yes,
    RabbitTables = try proplists:get_keys(rabbit_table:definitions()) catch error:undef -> [] end,
    OtherTables = lists:sort([Table || MnesiaRuns, Table <- mnesia:system_info(tables) -- [schema | RabbitTables]]),
    Apps = rabbit_and_plugins(),
    {Unmigrated, Plugins} = examined(Apps, OtherTables),
    %% Without Khepri (before 3.13), RabbitMQ has undeclared tables of its own. A table then counts only if it is on
    %% disk and a plugin uses Mnesia.
    #{tables => [Table || #{on_disk := Disks} = Table <- lists:map(fun describe/1, Unmigrated),
          erlang:module_loaded(rabbit_khepri) orelse Plugins =/= [] andalso Disks =/= []],
      retained => [Row || lists:member(rabbitmq_mqtt, Apps), Row <- retained()],
      mnesia_runs => MnesiaRuns,
      mnesia_nodes => [Node || MnesiaRuns, Node <- mnesia:system_info(db_nodes)],
      plugins => [#{name => App, starts_mnesia => Starts} || {App, Starts} <- Plugins]}.

rabbit_and_plugins() ->
    lists:sort([App || {App, _, _} <- application:which_applications(),
        {ok, Needs} <- [application:get_key(App, applications)], App =:= rabbit orelse lists:member(rabbit, Needs)]).

%% Reading the modules is slow, so the result is kept until the plugins or the tables change.
examined(Apps, Tables) ->
    case persistent_term:get('rmqcluster_plugin_tables', none) of
        {Apps, Tables, Cached} -> Cached;
        _ ->
            Fresh = examine(Apps, Tables),
            persistent_term:put('rmqcluster_plugin_tables', {Apps, Tables, Fresh}),
            Fresh
    end.

%% Returns the tables that no module declares, not even one of a disabled plugin, and {Plugin, StartsMnesia} for each
%% running plugin that calls Mnesia but declares no table.
examine(Apps, Tables) ->
    Enabled = [{App, Beams, declared(Beams)} || App <- Apps, App =/= rabbit orelse Tables =/= [],
        Beams <- [beams_in(filename:dirname(code:where_is_file(atom_to_list(App) ++ ".app")))]],
    Undeclared = Tables -- lists:append([Declared || {_, _, Declared} <- Enabled]),
    Installed = [filename:join([PluginsDirectory, Name, "ebin"]) || Undeclared =/= [],
        {ok, Path} <- [application:get_env(rabbit, plugins_dir)], PluginsDirectory <- string:lexemes(Path, ":"),
        Name <- filelib:wildcard("*", PluginsDirectory)],
    MnesiaUsers = [{App, starts_mnesia(Calls)} || {App, Beams, []} <- Enabled, App =/= rabbit,
        Calls <- [lists:append([chunk(Beam, imports) || Beam <- Beams])],
        lists:keymember(mnesia, 1, Calls) orelse lists:keymember(rabbit_table, 1, Calls)],
    {Undeclared -- declared(lists:flatmap(fun beams_in/1, Installed)), MnesiaUsers}.

starts_mnesia(Calls) ->
    lists:member({mnesia, start, 0}, Calls) orelse lists:member({rabbit_mnesia, start_mnesia, 1}, Calls).

beams_in(Directory) -> [filename:join(Directory, File) || File <- filelib:wildcard("*.beam", Directory)].

%% Returns the tables that these compiled modules declare as migrated to Khepri.
declared(Beams) ->
    [case Item of {Table, _} -> Table; _ -> Item end
        || Beam <- Beams, {rabbit_mnesia_tables_to_khepri_db, Items} <- chunk(Beam, attributes), Item <- Items].

chunk(Beam, Name) ->
    case beam_lib:chunks(Beam, [Name]) of
        {ok, {_, [{_, Items}]}} -> Items;
        _ -> []
    end.

%% Only a node that reads its own copy counts the rows.
describe(Table) ->
    OnDisk = mnesia:table_info(Table, disc_copies) ++ mnesia:table_info(Table, disc_only_copies),
    Rows = case mnesia:table_info(Table, where_to_read) =:= node() of
        true -> mnesia:table_info(Table, size);
        false -> null
    end,
    #{name => Table, holders => OnDisk ++ mnesia:table_info(Table, ram_copies), on_disk => OnDisk, rows => Rows,
      is_local => mnesia:table_info(Table, local_content),
      is_blocked => is_tuple(mnesia:table_info(Table, where_to_commit))}.

retained() ->
    [[VHost, lists:sum([Count || Count <- [dets:info(Store, size), ets:info(Store, size)], is_integer(Count)])]
        || VHost <- rabbit_vhost:list_names(), Store <- [catch rabbit_mqtt_util:vhost_name_to_table_name(VHost)],
           is_atom(Store)].
