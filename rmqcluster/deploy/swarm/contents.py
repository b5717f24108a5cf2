"""`python3 -m rmqcluster.swarm.contents` inside the stack: its queues and permissions, for the administrator.

The command line of a release up to 0.10 runs it by this name.
"""

import sys
from typing import Any

from rmqcluster.broker.http import ManagementClient
from rmqcluster.cluster.status.format import aligned
from rmqcluster.deploy.swarm.purge import by_a_broker

QUEUES = ("QUEUE", "READY", "UNACKED", "LIMIT", "CONSUMERS", "REPLICAS")
RIGHTS = ("USER", "VHOST", "CONFIGURE", "WRITE", "READ")


def main() -> int:
    return by_a_broker(_show, "queues and users are unknown")


def _show(client: ManagementClient) -> int:
    sys.stdout.write(f"\n{tables(client)}\n")
    return 0


def tables(client: ManagementClient) -> str:
    queues, rights = client.rows("/api/queues"), client.rows("/api/permissions")
    users = [tuple(str(one[name.lower()]) or "-" for name in RIGHTS) for one in rights]
    sections = ((QUEUES, map(_queue, queues)), (RIGHTS, users))
    return "\n\n".join("\n".join(aligned([title, *sorted(rows)])) for title, rows in sections)


def _queue(found: dict[str, Any]) -> tuple[str, ...]:
    """Values that the broker does not report, as in the first seconds of a queue, are `?`."""
    policy = dict(found.get("effective_policy_definition") or {})
    limit = found["arguments"].get("x-max-length") or policy.get("max-length", "-")
    ready, unacked, consumers = (
        found.get(name, "?") for name in ("messages_ready", "messages_unacknowledged", "consumers")
    )
    replicas = f"{len(found.get('online', '1'))} of {len(found.get('members', '1'))}"  # a classic queue has one
    return f"{found['vhost']} {found['name']}", *map(str, (ready, unacked, limit, consumers)), replicas


if __name__ == "__main__":
    sys.exit(main())
