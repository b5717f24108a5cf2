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
from rmqcluster.broker.erlang import called, function, json_call, quoted
from rmqcluster.broker.replicas import plugin_tables
from rmqcluster.cluster.core.queues.plugin_data import PluginData
from rmqcluster.errors import CommandFailed

SECONDS = 45.0  # for either expression

_MEMBERS = called(function("khepri/members"))
_GUARD = called(function("khepri/guard"), "Leader", plugin_tables.ON_NODE)
READ = json_call(function("khepri/plugins_in_use"), _MEMBERS, plugin_tables.DEFINITION)
MOVE = json_call(function("khepri/move"), _MEMBERS, plugin_tables.DEFINITION, quoted(f"{_GUARD}."))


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
