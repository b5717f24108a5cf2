"""`python3 -m rmqcluster.swarm.purge` inside the stack: empties every classic and quorum queue, as the administrator.

Streams keep their messages until their retention removes them: RabbitMQ cannot purge them.
"""

import os
import sys
from collections.abc import Callable
from pathlib import Path

from rmqcluster.broker.conf.endpoints import management_endpoint
from rmqcluster.broker.http import ManagementClient, StatusError, api_path
from rmqcluster.config.load import load
from rmqcluster.config.settings import Secret
from rmqcluster.errors import BrokerUnavailable, CommandFailed, RmqclusterError
from rmqcluster.swarm.facts import DEFAULT_SIZE, MEMBERS

ANSWER_SECONDS = 20.0
ANSWER_BYTES_MAX = 64 * 1024 * 1024


def main() -> int:
    return by_a_broker(_purge, "nothing was purged, or not all")


def by_a_broker(act: Callable[[ManagementClient], int], failed: str) -> int:
    """`act` with the first broker that answers, as the administrator."""
    user = os.environ["MQ_ADMIN_USER"]
    password = Secret(Path(os.environ["MQ_ADMIN_PASS_FILE"]).read_text().removesuffix("\n"))
    api, trouble = management_endpoint(load(os.environ, None, role="client")), "no broker answers"
    for host in MEMBERS[: int(os.environ.get("RMQCLUSTER_SIZE") or DEFAULT_SIZE)]:
        try:
            return act(
                ManagementClient(f"{host}:{api.port}", user, password, api.tls, ANSWER_SECONDS, ANSWER_BYTES_MAX)
            )
        except BrokerUnavailable as error:
            trouble = f"{host}: {_briefly(error)}"
    sys.stderr.write(f"{failed}: {trouble}\n")
    return 69


def _purge(client: ManagementClient) -> int:
    rows = client.rows("/api/queues?disable_stats=true&enable_queue_totals=true")
    failed = 0
    for row in rows:
        label = f"{row['vhost']} {row['name']}"
        if row.get("type") == "stream":
            sys.stdout.write(f"{label}: a stream, left alone\n")
            continue
        try:
            client.send("DELETE", api_path("queues", row["vhost"], row["name"], "contents"))
        except (StatusError, CommandFailed) as error:
            failed += 1
            sys.stdout.write(f"{label}: not purged ({_briefly(error)})\n")
        else:
            sys.stdout.write(f"{label}: purged ({row.get('messages_ready', row.get('messages', 'unknown'))} ready)\n")
    sys.stdout.write(f"queues: {len(rows)}\n")
    return int(failed > 0)


def _briefly(error: RmqclusterError) -> str:
    return f"HTTP {error.status}" if isinstance(error, StatusError) else str(error.__cause__ or error)


if __name__ == "__main__":
    sys.exit(main())
