"""Lists a cluster's queues and the permissions of its users, as the administrator sees them."""

from typing import Any

from rmqcluster.base.broker_statistics import read_despite_statistics
from rmqcluster.broker.http import ManagementClient
from rmqcluster.cluster.status.format import aligned
from rmqcluster.cluster.status.queue_problems import ready_in_words

QUEUES = ("QUEUE", "READY", "UNACKED", "LIMIT", "CONSUMERS", "REPLICAS")
RIGHTS = ("USER", "VHOST", "CONFIGURE", "WRITE", "READ")


def tables(client: ManagementClient) -> str:
    """Return two tables as text: one of the queues, and one of the permissions."""
    queues, _ = read_despite_statistics(client.rows, "/api/queues")
    permissions = client.rows("/api/permissions")
    permission_rows = [tuple(str(permission[name.lower()]) or "-" for name in RIGHTS) for permission in permissions]
    sections = ((QUEUES, map(_queue, queues)), (RIGHTS, permission_rows))
    return "\n\n".join("\n".join(aligned([header, *sorted(rows)])) for header, rows in sections)


def _queue(queue: dict[str, Any]) -> tuple[str, ...]:
    """Return the table row for a queue of the management API.

    A count of messages or consumers that the broker does not report, as in a queue's first seconds, is shown as `?`.
    """
    policy = dict(queue.get("effective_policy_definition") or {})
    limit = queue["arguments"].get("x-max-length") or policy.get("max-length", "-")
    ready = ready_in_words(queue.get("messages_ready"), queue.get("messages_dlx"))
    unacked, consumers = (queue.get(name, "?") for name in ("messages_unacknowledged", "consumers"))
    # A classic queue has neither list. The default, of length 1, stands for its single replica.
    replicas = f"{len(queue.get('online', '1'))} of {len(queue.get('members', '1'))}"
    return f"{queue['vhost']} {queue['name']}", *map(str, (ready, unacked, limit, consumers)), replicas
