"""Empties every classic and quorum queue of a stack, as the administrator.

It runs in a container of the stack. The command line of releases up to 0.10 starts it as `python3 -m
rmqcluster.swarm.purge`.
"""

import os
import sys
from collections.abc import Callable
from pathlib import Path

from rmqcluster.base.config.load import load
from rmqcluster.base.config.settings import Secret
from rmqcluster.broker.admin import purge
from rmqcluster.broker.conf.endpoints import management_endpoint
from rmqcluster.broker.http import ManagementClient
from rmqcluster.deploy.swarm.facts import DEFAULT_SIZE, MEMBERS
from rmqcluster.errors import BrokerUnavailable

ANSWER_SECONDS = 20.0
ANSWER_BYTES_MAX = 64 * 1024 * 1024


def main() -> int:
    return by_a_broker(_purge, "nothing was purged, or not all")


def by_a_broker(act: Callable[[ManagementClient], int], failed: str) -> int:
    """Call `act` with the administrator's management client for one broker after the other, until one answers.

    Returns the exit code that `act` returns. If no broker answers, it prints `failed` with the last error, and returns
    69 (EX_UNAVAILABLE).
    """
    user = os.environ["MQ_ADMIN_USER"]
    password = Secret(Path(os.environ["MQ_ADMIN_PASS_FILE"]).read_text().removesuffix("\n"))
    api = management_endpoint(load(os.environ, None, role="client"))
    last_error = "no broker answers"
    for host in MEMBERS[: int(os.environ.get("RMQCLUSTER_SIZE") or DEFAULT_SIZE)]:
        try:
            return act(
                ManagementClient(f"{host}:{api.port}", user, password, api.tls, ANSWER_SECONDS, ANSWER_BYTES_MAX)
            )
        except BrokerUnavailable as error:
            last_error = f"{host}: {purge.briefly(error)}"
    sys.stderr.write(f"{failed}: {last_error}\n")
    return 69


def _purge(client: ManagementClient) -> int:
    summary = purge.summary(list(purge.purge(client)))
    sys.stdout.write(f"{summary['text']}\n")
    return 0 if summary["is_complete"] else 1


if __name__ == "__main__":
    sys.exit(main())
