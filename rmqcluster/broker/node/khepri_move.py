"""The Erlang expressions that enable Khepri without losing plugins' data, and the parsers of their answers.

`READ` finds out what the plugins keep, and `MOVE` enables Khepri. RabbitMQ ends that move by stopping Mnesia, and
deleting every file that it does not know from its data directory. So `MOVE` starts a guard process on each member:

- It blocks the writers of the Mnesia tables that are not migrated, and then counts their rows. Any row cancels the
  move.
- It keeps a hard link to each open `dets` file, such as MQTT's retained messages, and puts the file back afterwards.
- It restarts the plugins that use Mnesia, so that they start Mnesia again. A write that was blocked fails unconfirmed.

The guards go on if the command dies. If the member that coordinates them dies, they unblock the writers.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from rmqcluster.base.text import printable
from rmqcluster.broker.erlang.modules import Modules
from rmqcluster.broker.replicas import plugin_tables
from rmqcluster.cluster.core.queues.plugin_data import PluginData
from rmqcluster.errors import CommandFailed

SECONDS = 45.0  # the timeout of either expression

_KHEPRI_MOVE = Modules("rmqcluster_khepri_move")
READ = _KHEPRI_MOVE.call("plugins_in_use")
MOVE = _KHEPRI_MOVE.call("move")


@dataclass(frozen=True, slots=True)
class PluginUse:
    """A plugin that is in use, and what would stop working without it."""

    name: str
    brought_by: tuple[str, ...]  # itself and the plugins that depend on it; it runs if any of them is enabled
    exchanges: Mapping[str, int]  # the number of its exchanges, by exchange type
    holds_data: bool  # it uses Mnesia, and some plugin's table may have rows; whose table that is cannot be told


@dataclass(frozen=True, slots=True)
class PluginSurvey:
    """The tables that plugins keep outside RabbitMQ's metadata, and the plugins that are in use."""

    data: PluginData
    in_use: tuple[PluginUse, ...] = ()


@dataclass(frozen=True, slots=True)
class MoveOutcome:
    """The result of `MOVE`. All fields have their defaults once Khepri is enabled and the plugins run."""

    is_running: bool = False  # the move has not ended yet, and evaluating `MOVE` again waits for it
    cancelled_by: PluginData | None = None  # the plugins' data that the move would have lost
    failure: str = ""
    troubles: tuple[str, ...] = ()  # what went wrong when the plugins were restarted


def survey(answer: Any) -> PluginSurvey:
    """Parse the answer to `READ`. Raises CommandFailed if it has an unknown form."""
    try:
        data = plugin_tables.parse(answer["answers"], frozenset(answer["members"]))
        plugins_with_data = {plugin.name for plugin in data.plugins if data.unmigrated}
        uses = (
            PluginUse(
                printable(name),
                tuple(sorted(map(printable, {name, *dependants}))),
                {printable(kind): count for plugin, kind, count in answer["exchanges"] if plugin == name},
                name in plugins_with_data,
            )
            for name, dependants in sorted(answer["brought_by"].items())
        )
        return PluginSurvey(data, tuple(use for use in uses if use.exchanges or use.holds_data))
    except (AttributeError, KeyError, TypeError, ValueError) as error:
        raise CommandFailed(f"a broker reported its plugins in an unknown form: {error!r}") from error


def outcome(answer: Mapping[str, Any]) -> MoveOutcome:
    """Parse the answer to `MOVE`."""
    is_running = answer.get("running", False)
    cancelled_by = None
    if "answers" in answer:
        cancelled_by = plugin_tables.parse(answer["answers"], frozenset(answer["members"]))
    return MoveOutcome(
        is_running=is_running,
        cancelled_by=cancelled_by,
        failure=printable(answer.get("failed", "")),
        troubles=tuple(map(printable, answer.get("troubles", ()))),
    )
