"""The move to Khepri as far as plugins are concerned: what it would delete, and the move that guards their data."""

from collections.abc import Callable, Iterator
from typing import Any

from rmqcluster.base.commands import FINALIZE, STATUS
from rmqcluster.base.retry import Retry
from rmqcluster.broker.node import khepri_move
from rmqcluster.broker.node.khepri_move import MoveOutcome, PluginSurvey
from rmqcluster.cluster.core.queues.plugin_data import DRAIN, MANUAL, PluginData, why_not_migrate
from rmqcluster.errors import BrokerUnavailable, CommandFailed, ConfigurationError, OperationRefused
from rmqcluster.operate.broker_choice import evaluator, members_cookie
from rmqcluster.operate.session import Session

POLL_SECONDS = 1.0


def read_plugins(session: Session, node: str) -> PluginSurvey:
    """Of all members, through this one. Raises BrokerUnavailable."""
    try:
        return khepri_move.survey(_evaluate(session, node, khepri_move.READ))
    except (CommandFailed, ConfigurationError) as error:
        raise BrokerUnavailable(f"the Mnesia tables of plugins cannot be read: {error}") from error


def refusal(data: PluginData) -> str:
    """Why the move is refused, and how to get through; "" if it is not."""
    if not (why := why_not_migrate(data)):
        return ""
    if not any(table.rows for table in data.unmigrated):
        return f"{why}. See: {STATUS}"
    return (
        f"{why}. To lose nothing, {DRAIN}; see {MANUAL}. Until then, enable the other flags with: "
        f"{FINALIZE} --keep-mnesia"
    )


def needs_guard(data: PluginData) -> bool:
    return bool(data.tables or data.plugins)


def consequences(data: PluginData) -> Iterator[str]:
    """What the move does to each plugin that uses Mnesia."""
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
    """Enable Khepri, and restart the plugins. Raises OperationRefused if data has arrived, else CommandFailed."""

    def attempt() -> MoveOutcome:
        still_running()
        return khepri_move.outcome(_evaluate(session, node, khepri_move.MOVE))

    ended = Retry(seconds, POLL_SECONDS).until(attempt, lambda outcome: not outcome.is_running)
    if ended.is_running:
        raise CommandFailed(f"the move to Khepri has not ended after {seconds:.0f} s, and goes on in the brokers")
    if ended.cancelled_by is not None:
        why = refusal(ended.cancelled_by) or "a plugin has just created a Mnesia table"
        raise OperationRefused(f"stopped before the move to Khepri: {why}")
    if ended.failure:
        raise CommandFailed(f"RabbitMQ did not move to Khepri: {'; '.join((ended.failure, *ended.troubles))}")
    if ended.troubles:
        raise CommandFailed(
            f"Khepri is enabled, but plugins were not restarted: {'; '.join(ended.troubles)}. Install a release of "
            "each that supports Khepri, or disable it, and restart the members one after another"
        )


def _evaluate(session: Session, node: str, expression: str) -> Any:
    return evaluator(session, members_cookie(session))(node, expression, khepri_move.SECONDS)
