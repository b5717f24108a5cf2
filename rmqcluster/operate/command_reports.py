"""Records in the history that an operator's command has changed the cluster, and how it ended.

Only the command's name is recorded, because its arguments may hold a password.
"""

from contextlib import closing
from dataclasses import dataclass
from typing import Any

from rmqcluster.access.session import Session
from rmqcluster.cluster.core.records import Event
from rmqcluster.cluster.core.remarks import Code
from rmqcluster.cluster.core.sightings import IS_ROLLOUT


@dataclass(frozen=True, slots=True)
class CommandReport:
    """A request to record a command that has just ended. The answer is empty."""

    by: str
    command: str
    outcome: str  # a `CommandOutcome`
    seconds: float  # how long it took. Its host's clock may differ from the cluster's, so no time is sent.
    is_rollout: bool = False


def record(session: Session, report: CommandReport, _operator: object) -> dict[str, Any]:
    """Write the report to Redis, from which the members take it. Raises StoreUnavailable."""
    values = (report.command, report.outcome, f"{report.seconds:.1f}", IS_ROLLOUT if report.is_rollout else "")
    text = f"{report.command}: {report.outcome}"
    with closing(session.store):
        session.store.record_event(Event(report.by, "command", text, code=Code.COMMAND, values=values))
    return {}
