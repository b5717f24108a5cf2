"""`net_ticktime`: how long Erlang keeps the link to a broker that sends nothing. It follows the grace period."""

import math
from collections.abc import Sequence

from rmqcluster.broker.conf.operator_conf import ConfSetting, find

KEY = "net_ticktime"
# Unlike the janitor's drop of a link, it also applies when most members stall, and to RabbitMQ's tools.
SECONDS_MIN = 12


def generated(grace_seconds: float, given: Sequence[ConfSetting]) -> str:
    """Return our line for rabbitmq.conf, unless the operator has set a time that covers the grace period."""
    setting = find(given, KEY)
    needs_ours = setting is None or (setting.value.isdecimal() and int(setting.value) < grace_seconds)
    if not grace_seconds or not needs_ours:
        return ""
    return f"{KEY} = {max(SECONDS_MIN, math.ceil(grace_seconds))}\n"
