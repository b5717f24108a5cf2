"""Sets how soon the replicas of a quorum queue replace a leader whose broker is connected but silent.

RabbitMQ's failure detector, aten, notices the silence at its next poll. A follower then waits another poll interval,
plus up to a second, before it calls an election. RabbitMQ's own interval is 5 s, and rmqcluster shortens it. `python -m
bench --only elections` compares intervals.
"""

import re

from rmqcluster.base.config.settings import Settings
from rmqcluster.cluster.core import versions

POLL_INTERVAL = "raft.adaptive_failure_detector.poll_interval"
POLL_MILLISECONDS = 1000
_AS_FLAG = re.compile(r"-aten\s+poll_interval\s")


def has_key(version: str | None) -> bool:
    """Tell whether this RabbitMQ is known to accept the key `POLL_INTERVAL`. One that does not would refuse to boot."""
    series = versions.series(version)
    if version is None or series is None:
        return False
    return not versions.is_older(version, "3.10.13" if series == (3, 10) else "3.11.5")


def generated(settings: Settings, version: str | None) -> list[str]:
    """Return the line for rabbitmq.conf that sets our default interval.

    There is none if this RabbitMQ may not know the key, or if the operator has set the interval with an Erlang flag,
    which the key would override.
    """
    if not has_key(version) or any(_AS_FLAG.search(value) for _, value in settings.variables):
        return []
    return [f"{POLL_INTERVAL} = {POLL_MILLISECONDS}"]
