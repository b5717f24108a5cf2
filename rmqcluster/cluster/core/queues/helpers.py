"""The names of the temporary objects that conversions, migrations and message moves keep in the brokers. Pure.

A *helper* is the queue that holds another queue's messages while that one is converted. A *mover* is a command that
moves messages through an account and an exchange of its own.
"""

from uuid import NAMESPACE_OID, uuid5

from rmqcluster.cluster.core.queues.facts import QueueFacts, QueueReport, cache_last
from rmqcluster.cluster.core.remarks import NoteKind

# The notes that are to be expected during a conversion, which suspends some queues, and that pass with it.
PASSING_NOTES = (NoteKind.CONVERTING, NoteKind.STUCK)
JOURNAL = "rmqcluster_conversion"  # the global parameter that lists the queues to convert
PREFIX = "rmqcluster.convert."  # begins the name of every helper
MOVER_ACCOUNT = "rmqcluster-mover-"  # followed by the time of its creation, and a random part
MOVER_EXCHANGE = "rmqcluster.mover."  # followed by the account, a dot and a random part
MIGRATION = "rmqcluster_migration"  # the global parameter that names a migration's source and queues
MIGRATION_REPORT = "rmqcluster_migration_report"  # the global parameter in which its forwarder reports
MIGRATION_ACCOUNT = "rmqcluster-migration-"  # an account at the source broker; followed by a random part
_NAME_BYTES = 200  # how much of a queue's name fits into that of its helper, which AMQP limits to 255 bytes


def helper_name(queue: str) -> str:
    """Return the name of a queue's helper. A hash in it keeps it unique even if the queue's name is cut short."""
    beginning = queue.encode()[:_NAME_BYTES].decode(errors="ignore")
    return f"{PREFIX}{uuid5(NAMESPACE_OID, queue).hex[:12]}.{beginning}"


@cache_last
def helpers(report: QueueReport) -> list[QueueFacts]:
    """Return the helper queues that an inspection has found."""
    return [queue for queue in report.queues if queue.name.startswith(PREFIX)]


def served_by(helper: QueueFacts) -> str:
    """Return the label, "VHOST NAME", of the queue that this helper belongs to. A long name is cut short."""
    return f"{helper.vhost} {helper.name.removeprefix(PREFIX).partition('.')[2]}"
