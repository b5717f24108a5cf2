"""`python3 -m rmqcluster.swarm.purge` inside the stack: empties every classic and quorum queue, as the administrator.

Streams keep their messages until their retention removes them: RabbitMQ cannot purge them.
"""

import http.client
import os
import sys
from collections.abc import Callable
from pathlib import Path
from urllib.parse import quote

from rmqcluster import timed_http
from rmqcluster.broker.conf.endpoints import management_endpoint
from rmqcluster.broker.http import open_connection
from rmqcluster.config.load import load
from rmqcluster.strict_json import parse_json
from rmqcluster.swarm.facts import DEFAULT_SIZE, MEMBERS

ANSWER_SECONDS = 20.0
ANSWER_BYTES_MAX = 64 * 1024 * 1024


def main() -> int:
    return by_a_broker(_purge, "nothing was purged, or not all")


def by_a_broker(act: Callable[[str, dict[str, str]], int], failed: str) -> int:
    """`act` with the first broker that answers, and the administrator's login."""
    user = os.environ["MQ_ADMIN_USER"]
    password = Path(os.environ["MQ_ADMIN_PASS_FILE"]).read_text().removesuffix("\n")
    header = timed_http.login(user, password)
    trouble = "no broker answers"
    for host in MEMBERS[: int(os.environ.get("RMQCLUSTER_SIZE") or DEFAULT_SIZE)]:
        try:
            return act(host, header)
        except (OSError, http.client.HTTPException, ValueError) as error:
            trouble = f"{host}: {error}"
    sys.stderr.write(f"{failed}: {trouble}\n")
    return 69


def _purge(host: str, header: dict[str, str]) -> int:
    rows = parse_json(ask(host, "GET", "/api/queues?disable_stats=true&enable_queue_totals=true", header))
    failed = 0
    for row in rows:
        label = f"{row['vhost']} {row['name']}"
        if row.get("type") == "stream":
            sys.stdout.write(f"{label}: a stream, left alone\n")
            continue
        try:
            ask(
                host,
                "DELETE",
                f"/api/queues/{quote(row['vhost'], safe='')}/{quote(row['name'], safe='')}/contents",
                header,
            )
        except ValueError as error:
            failed += 1
            sys.stdout.write(f"{label}: not purged ({error})\n")
        else:
            sys.stdout.write(f"{label}: purged ({row.get('messages_ready', row.get('messages', 'unknown'))} ready)\n")
    sys.stdout.write(f"queues: {len(rows)}\n")
    return int(failed > 0)


def ask(host: str, method: str, path: str, header: dict[str, str]) -> bytes:
    """Raises OSError or HTTPException without an answer, ValueError if it is a refusal."""
    api = management_endpoint(load(os.environ, None, role="client"))
    connection = open_connection(host, api.port, api.tls, ANSWER_SECONDS)
    status, body = timed_http.ask(connection, method, path, header, ANSWER_BYTES_MAX + 1)
    if status >= 300:
        raise ValueError(f"HTTP {status}")
    if len(body) > ANSWER_BYTES_MAX:
        raise ValueError(f"the answer is longer than {ANSWER_BYTES_MAX} bytes")
    return body


if __name__ == "__main__":
    sys.exit(main())
