"""What conversions, migrations and movers have in the brokers until they end. Pure."""

from uuid import NAMESPACE_OID, uuid5

from rmqcluster.cluster.core.queues.facts import QueueFacts, QueueReport
from rmqcluster.cluster.core.remarks import NoteKind

# What an inspection finds while a conversion runs, which holds some queues still.
PASSING_NOTES = (NoteKind.CONVERTING, NoteKind.STUCK)
JOURNAL = "rmqcluster_conversion"  # a global parameter
PREFIX = "rmqcluster.convert."
MOVER_ACCOUNT = "rmqcluster-mover-"  # then the time at which it was made, and a random part
MOVER_EXCHANGE = "rmqcluster.mover."  # then the account, a dot and a random part
MIGRATION, MIGRATION_REPORT = "rmqcluster_migration", "rmqcluster_migration_report"  # global parameters
MIGRATION_ACCOUNT = "rmqcluster-migration-"  # at the source; then a random part
_NAME_BYTES = 200  # of 255


def helper_name(queue: str) -> str:
    beginning = queue.encode()[:_NAME_BYTES].decode(errors="ignore")
    return f"{PREFIX}{uuid5(NAMESPACE_OID, queue).hex[:12]}.{beginning}"


def helpers(report: QueueReport) -> list[QueueFacts]:
    return [queue for queue in report.queues if queue.name.startswith(PREFIX)]


def served_by(helper: QueueFacts) -> str:
    """The label of the queue that it helps."""
    return f"{helper.vhost} {helper.name.removeprefix(PREFIX).partition('.')[2]}"
