"""Sets `net_ticktime`, which is how long Erlang keeps the link to a broker that sends nothing, to the grace period."""

import math
from collections.abc import Sequence

from rmqcluster.broker.conf.operator_conf import ConfSetting, find

KEY = "net_ticktime"
# The tick time is never set below this, even for a shorter grace period. Unlike the janitor's dropping of a link,
# it also applies when most members stall at once, and to RabbitMQ's command-line tools.
SECONDS_MIN = 12


def generated(grace_seconds: float, given: Sequence[ConfSetting]) -> str:
    """Return our line for rabbitmq.conf, given the grace period and the operator's settings.

    Return "" if the grace period is 0, or if the operator has set a value other than a number below the grace period.
    """
    setting = find(given, KEY)
    needs_ours = setting is None or (setting.value.isdecimal() and int(setting.value) < grace_seconds)
    if not grace_seconds or not needs_ours:
        return ""
    return f"{KEY} = {max(SECONDS_MIN, math.ceil(grace_seconds))}\n"
