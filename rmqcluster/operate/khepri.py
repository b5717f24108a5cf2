"""Protects the data of plugins when `finalize` moves RabbitMQ's metadata from Mnesia to Khepri.

The move deletes every Mnesia table that RabbitMQ does not migrate. So it is refused while such a table has rows, or the
tables cannot be read. Otherwise, if a plugin uses Mnesia, it runs under a *guard*, which blocks writes to those tables
and restarts the plugins afterwards.
"""

from collections.abc import Callable, Iterator
from typing import Any

from rmqcluster.access.broker_choice import evaluator, members_cookie
from rmqcluster.access.session import Session
from rmqcluster.base.commands import FINALIZE, STATUS
from rmqcluster.base.retry import Retry
from rmqcluster.broker.node import khepri_move
from rmqcluster.broker.node.khepri_move import MoveOutcome, PluginSurvey
from rmqcluster.cluster.core.queues.plugin_data import DRAIN, MANUAL, PluginData, why_not_migrate
from rmqcluster.errors import BrokerUnavailable, CommandFailed, ConfigurationError, OperationRefused

POLL_SECONDS = 1.0


def read_plugins(session: Session, node: str) -> PluginSurvey:
    """Ask `node` for the plugins of all members and their Mnesia tables. Raises BrokerUnavailable."""
    try:
        return khepri_move.survey(_evaluate(session, node, khepri_move.READ))
    except (CommandFailed, ConfigurationError) as error:
        raise BrokerUnavailable(f"the Mnesia tables of plugins cannot be read: {error}") from error


def refusal(data: PluginData) -> str:
    """Say why the move is refused and how to get past that, or return "" if it may go ahead."""
    if not (reason := why_not_migrate(data)):
        return ""
    if not any(table.rows for table in data.unmigrated):
        return f"{reason}. See: {STATUS}"
    return (
        f"{reason}. To lose nothing, {DRAIN}; see {MANUAL}. Until then, enable the other flags with: "
        f"{FINALIZE} --keep-mnesia"
    )


def needs_guard(data: PluginData) -> bool:
    """Tell whether a plugin uses Mnesia, so that `move` is needed instead of simply enabling the flag."""
    return bool(data.tables or data.plugins)


def consequences(data: PluginData) -> Iterator[str]:
    """Yield sentences that tell the operator what the move does to each plugin that uses Mnesia."""
    for name, starts_mnesia in sorted({(plugin.name, plugin.starts_mnesia) for plugin in data.plugins}):
        yield (
            f"The plugin {name} uses Mnesia, and is restarted on every member. What is published to it during the "
            "migration waits, and then fails without a confirmation."
        )
        if not starts_mnesia:
            yield (
                f"It is UNKNOWN whether {name} works with Khepri: it does not seem to start Mnesia by itself. "
                "If it needs to, it fails, and may keep the members from booting until it is disabled."
            )


def move(session: Session, node: str, seconds: float, still_running: Callable[[], None]) -> None:
    """Enable Khepri under the guard, restart the plugins, and wait up to `seconds` for the end.

    `still_running` is called before each poll. Raises OperationRefused if a plugin has stored data meanwhile, and
    CommandFailed for any other failure.
    """

    def attempt() -> MoveOutcome:
        still_running()
        return khepri_move.outcome(_evaluate(session, node, khepri_move.MOVE))

    result = Retry(seconds, POLL_SECONDS).until(attempt, lambda outcome: not outcome.is_running)
    if result.is_running:
        raise CommandFailed(f"the move to Khepri has not ended after {seconds:.0f} s, and goes on in the brokers")
    if result.cancelled_by is not None:
        reason = refusal(result.cancelled_by) or "a plugin has just created a Mnesia table"
        raise OperationRefused(f"stopped before the move to Khepri: {reason}")
    if result.failure:
        raise CommandFailed(f"RabbitMQ did not move to Khepri: {'; '.join((result.failure, *result.troubles))}")
    if result.troubles:
        raise CommandFailed(
            f"Khepri is enabled, but plugins were not restarted: {'; '.join(result.troubles)}. Install a release of "
            "each that supports Khepri, or disable it, and restart the members one after another"
        )


def _evaluate(session: Session, node: str, expression: str) -> Any:
    return evaluator(session, members_cookie(session))(node, expression, khepri_move.SECONDS)
