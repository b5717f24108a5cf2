"""Enables Khepri on a cluster whose plugins keep data of their own: the expressions, and the parsers of their answers.

RabbitMQ ends the move by stopping Mnesia and deleting every file that it does not know from its data directory. So a
process on each member guards it:

- It blocks the writers of the tables that are not migrated. Only then are they counted, and a row cancels the move.
- It keeps a second link to each open `dets` file, such as MQTT's retained messages, and puts the file back.
- It restarts the plugins that use Mnesia, so that they start it again. A write that waited fails, unconfirmed.

These processes do not depend on the command. If the member that leads them dies, the writers go on.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from rmqcluster.base.text import printable
from rmqcluster.broker.erlang import quoted
from rmqcluster.broker.replicas import plugin_tables
from rmqcluster.cluster.core.queues.plugin_data import PluginData
from rmqcluster.errors import CommandFailed

SECONDS = 45.0  # for either expression

_MEMBERS = """
_ = code:ensure_loaded(rabbit_nodes),
Members = case erlang:function_exported(rabbit_nodes, list_members, 0) of
    true -> rabbit_nodes:list_members(); false -> rabbit_nodes:all() end,"""

# `brought_by`: the plugin itself, and those that depend on it.
_READ = """
Types = lists:foldl(fun(Type, Counts) -> maps:update_with(Type, fun(N) -> N + 1 end, 1, Counts) end, #{},
    [Type || Exchange <- rabbit_exchange:list(),
        [{_, Type}, {_, false}] <- [rabbit_exchange:info(Exchange, [type, internal])]]),
Provided = [{App, Type, Count} || {Type, Module} <- rabbit_registry:lookup_all(exchange),
    {ok, Count} <- [maps:find(Type, Types)], {ok, App} <- [application:get_application(Module)], App =/= rabbit],
Answers = ReadPlugins(Members),
InUse = [App || {App, _, _} <- Provided] ++ [App || #{plugins := Rows} <- maps:values(Answers), #{name := App} <- Rows],
Installed = rabbit_plugins:list(element(2, application:get_env(rabbit, plugins_dir))),
base64:encode(iolist_to_binary(rabbit_json:encode(#{members => Members, answers => Answers,
    exchanges => lists:map(fun erlang:tuple_to_list/1, Provided),
    brought_by => maps:from_list([{App, rabbit_plugins:dependencies(true, [App], Installed)} || App <- InUse])})))."""

# The deletion spares `msg_stores`. A writer that Mnesia has blocked waits for ever once Mnesia is gone.
_GUARD = """
Watch = monitor(process, Leader),
{value, #{tables := Found, plugins := Plugins}, _} = erl_eval:exprs(Question, []),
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
        [{node(), App, Why} || #{name := App} <- Plugins, Why <- [Restart(App)], Why =/= ok] end})."""

# The pause lets a write end that began before the block.
_MOVE = """
Words = fun(Term) -> unicode:characters_to_binary(io_lib:format("~0tP", [Term, 20])) end,
Guarding = element(2, erl_parse:parse_exprs(element(2, erl_scan:string(%(guard)s)))),
Enable = fun() ->
    timer:sleep(500),
    Answers = ReadPlugins(Members),
    Doubtful = [Node || {Node, #{tables := Tables}} <- maps:to_list(Answers),
        #{rows := Rows, holders := Holders, is_blocked := IsBlocked} <- Tables,
        not IsBlocked orelse lists:member(Node, Holders) andalso Rows =/= 0],
    case Doubtful ++ (Members -- maps:keys(Answers)) of
        [] -> case rabbit_feature_flags:enable(khepri_db) of ok -> #{}; Error -> #{failed => Words(Error)} end;
        _ -> #{members => Members, answers => Answers} end end,
Move = fun() ->
    Bindings = [{'Leader', self()}, {'Question', PluginQuestion}],
    Guards = [spawn_monitor(Node, erl_eval, exprs, [Guarding, Bindings]) || Node <- Members],
    Unready = [{node(Pid), Said} || {Pid, _} <- Guards,
        Said <- [receive {Pid, Reply} -> Reply after 20000 -> timeout end], Said =/= ok],
    Outcome = case Unready of [] -> Enable(); _ -> #{failed => Words({not_guarded, Unready})} end,
    [Pid ! finish || {Pid, _} <- Guards],
    Troubles = lists:append([receive
        {'DOWN', Watch, _, _, {ended, Failed}} -> Failed;
        {'DOWN', Watch, _, _, Crash} -> [{node(Pid), Crash}]
        after 120000 -> [{node(Pid), timeout}] end || {Pid, Watch} <- Guards]),
    Outcome#{troubles => lists:map(Words, Troubles)} end,
Lead = fun() ->
    group_leader(whereis(user), self()),
    exit({outcome, case global:register_name(rmqcluster_khepri_move, self()) of
        no -> #{running => true};
        yes -> case rabbit_feature_flags:is_enabled(khepri_db) of true -> #{}; false -> Move() end end}) end,
Leading = case global:whereis_name(rmqcluster_khepri_move) of
    undefined -> element(2, spawn_monitor(Lead)); Earlier -> monitor(process, Earlier) end,
base64:encode(iolist_to_binary(rabbit_json:encode(receive
    {'DOWN', Leading, _, _, {outcome, Ended}} -> Ended;
    {'DOWN', Leading, _, _, noproc} -> #{running => true};
    {'DOWN', Leading, _, _, Died} -> #{failed => Words(Died)}
    after 30000 -> #{running => true} end)))."""

READ = _MEMBERS + plugin_tables.DEFINITION + _READ
MOVE = _MEMBERS + plugin_tables.DEFINITION + _MOVE % {"guard": quoted(_GUARD)}


@dataclass(frozen=True, slots=True)
class PluginUse:
    """What would stop working without a plugin."""

    name: str
    brought_by: tuple[str, ...]  # it runs if one of these is enabled
    exchanges: Mapping[str, int]  # by type
    holds_data: bool


@dataclass(frozen=True, slots=True)
class PluginSurvey:
    data: PluginData
    in_use: tuple[PluginUse, ...] = ()


@dataclass(frozen=True, slots=True)
class MoveOutcome:
    """All is empty once Khepri is enabled and the plugins run."""

    is_running: bool = False  # asking again waits for the same move
    cancelled_by: PluginData | None = None
    failure: str = ""
    troubles: tuple[str, ...] = ()  # with restarting the plugins


def survey(answer: Any) -> PluginSurvey:
    """From the answer to `READ`. Raises CommandFailed."""
    try:
        data = plugin_tables.parse(answer["answers"], frozenset(answer["members"]))
        holders = {plugin.name for plugin in data.plugins if data.unmigrated}
        uses = (
            PluginUse(
                printable(name),
                tuple(sorted(map(printable, {name, *others}))),
                {printable(kind): count for plugin, kind, count in answer["exchanges"] if plugin == name},
                name in holders,
            )
            for name, others in sorted(answer["brought_by"].items())
        )
        return PluginSurvey(data, tuple(use for use in uses if use.exchanges or use.holds_data))
    except (AttributeError, KeyError, TypeError, ValueError) as error:
        raise CommandFailed(f"a broker reported its plugins in an unknown form: {error!r}") from error


def outcome(answer: Mapping[str, Any]) -> MoveOutcome:
    """From the answer to `MOVE`."""
    return MoveOutcome(
        is_running=answer.get("running", False),
        cancelled_by=plugin_tables.parse(answer["answers"], frozenset(answer["members"]))
        if "answers" in answer
        else None,
        failure=printable(answer.get("failed", "")),
        troubles=tuple(map(printable, answer.get("troubles", ()))),
    )
