"""Asks every member what its plugins keep outside the queues: the expression, and the parser of its answer.

- RabbitMQ migrates the tables that a module lists in its attribute `rabbit_mnesia_tables_to_khepri_db`, also those of
  plugins that are not enabled. Its own other tables are indexes, which Khepri builds anew.
- Mnesia does not record who made a table, so a plugin that uses it is recognised by the functions that it calls.
- Before 3.13 there is no such attribute, and RabbitMQ has tables that it does not define with the others. There a table
  counts only if it is on disk, and such a plugin runs.
- Reading modules is slow, so a broker keeps the result until its plugins or tables change.
- With Khepri, a plugin starts a Mnesia of its own on each member, and the others know nothing of its tables.
- A new vhost gets its store of retained messages on a member when an MQTT client connects there. It is listed without
  one too, since a member that does not answer may have it.
"""

from collections.abc import Iterator, Mapping
from dataclasses import replace
from typing import Any

from rmqcluster.base.text import printable
from rmqcluster.broker.erlang import quoted
from rmqcluster.cluster.core.queues.plugin_data import MnesiaPlugin, PluginData, PluginTable

SECONDS = 8  # for each member
NAME_CHARACTERS = 120

ON_NODE = """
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
    Users = [{App, lists:member({mnesia, start, 0}, Calls) orelse lists:member({rabbit_mnesia, start_mnesia, 1}, Calls)}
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
Counts = fun(#{on_disk := Disks}) -> erlang:module_loaded(rabbit_khepri) orelse Plugins =/= [] andalso Disks =/= [] end,
#{tables => lists:filter(Counts, lists:map(Describe, Unmigrated)), retained => Retained, mnesia_runs => Runs,
  mnesia_nodes => case Runs of true -> mnesia:system_info(db_nodes); false -> [] end,
  plugins => [#{name => App, starts_mnesia => Starts} || {App, Starts} <- Plugins]}.
"""

# Defines ReadPlugins, which takes members and returns the answers of those that gave one.
DEFINITION = f"""
PluginQuestion = element(2, erl_parse:parse_exprs(element(2, erl_scan:string({quoted(ON_NODE)})))),
ReadPlugins = fun(Asked) -> maps:from_list([{{Member, Answer}} || {{Member, {{ok, {{value, Answer, _}}}}}}
    <- lists:zip(Asked, erpc:multicall(Asked, erl_eval, exprs, [PluginQuestion, []], {SECONDS * 1000}))]) end,"""


def parse(answers: Mapping[str, Any], members: frozenset[str]) -> PluginData:
    """Raises KeyError, TypeError or ValueError for answers of another shape."""
    unread = members - set(answers)
    tables = {
        (table.node, table.in_mnesia, table.name): table
        for node, answer in answers.items()
        for table in _tables(node, answer, unread)
    }
    plugins = (
        MnesiaPlugin(node, _name(row["name"]), row["starts_mnesia"], row["starts_mnesia"] and not answer["mnesia_runs"])
        for node, answer in sorted(answers.items())
        for row in answer["plugins"]
    )
    return PluginData(tuple(tables[key] for key in sorted(tables)), tuple(plugins), unread)


def _tables(node: str, answer: Mapping[str, Any], unread: frozenset[str]) -> Iterator[PluginTable]:
    """This member's, and what they tell about those of the members that did not answer."""
    for row in answer["tables"]:
        holders = frozenset(row["holders"])
        for holder in holders & (unread | {node}):
            copies = frozenset({holder}) if row["is_local"] else holders
            rows, is_blocked = (row["rows"], row["is_blocked"]) if holder == node else (None, False)
            table = PluginTable(holder, _name(row["name"]), rows, copies, holder in row["on_disk"], True, is_blocked)
            yield table
            if holder == node:
                yield from (_like(table, other) for other in unread - set(answer["mnesia_nodes"]))
    for vhost, rows in answer["retained"]:
        table = PluginTable(node, _name(vhost), rows, frozenset({node}), in_mnesia=False)
        yield table
        yield from (_like(table, other) for other in unread)


def _like(table: PluginTable, node: str) -> PluginTable:
    """Members run the same plugins, and some put their member's name into that of a table."""
    name = table.name.replace(table.node, node)
    return replace(table, node=node, name=name, rows=None, copies=frozenset({node}), is_blocked=False)


def _name(name: str) -> str:
    return printable(name, NAME_CHARACTERS)
