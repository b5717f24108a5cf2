"""Sets how soon Erlang and the replicas of a quorum queue give up on a broker that is connected but silent.

RabbitMQ's failure detector, aten, notices the silence at its next poll. A follower then waits another poll interval,
plus up to a second, before it calls an election. RabbitMQ's own interval is 5 s, and rmqcluster shortens it. `python -m
bench --only elections` compares intervals.

`net_ticktime`, which is how long Erlang keeps the link to a broker that sends nothing, is set to the grace period.
"""

import math
import re
from collections.abc import Sequence

from rmqcluster.base.config.settings import Settings
from rmqcluster.broker.conf.operator_conf import ConfSetting, find
from rmqcluster.cluster.core import versions

POLL_INTERVAL = "raft.adaptive_failure_detector.poll_interval"
POLL_MILLISECONDS = 1000
_AS_FLAG = re.compile(r"-aten\s+poll_interval\s")

TICK_TIME = "net_ticktime"
# The tick time is never set below this, even for a shorter grace period. Unlike the janitor's dropping of a link,
# it also applies when most members stall at once, and to RabbitMQ's command-line tools.
TICK_SECONDS_MIN = 12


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


def tick_time(grace_seconds: float, given: Sequence[ConfSetting]) -> str:
    """Return our line for rabbitmq.conf, given the grace period and the operator's settings.

    Return "" if the grace period is 0, or if the operator has set a value other than a number below the grace period.
    """
    setting = find(given, TICK_TIME)
    needs_ours = setting is None or (setting.value.isdecimal() and int(setting.value) < grace_seconds)
    if not grace_seconds or not needs_ours:
        return ""
    return f"{TICK_TIME} = {max(TICK_SECONDS_MIN, math.ceil(grace_seconds))}\n"
