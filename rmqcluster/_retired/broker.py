"""The retired names of `broker`."""

from collections.abc import Callable, Sequence
from typing import Any

from rmqcluster.broker.conf.operator_conf import ConfSetting, find
from rmqcluster.broker.replicas.needs import NeedsReader
from rmqcluster.cluster.core.links import Needs

ERLANG_TICK_SECONDS = 60  # Erlang's default for net_ticktime


def tolerated_seconds(peer_timeout_seconds: float, given: Sequence[ConfSetting]) -> float:
    """Return how long the brokers wait for a silent host. `given` are the settings in the operator's rabbitmq.conf."""
    ticktime = find(given, "net_ticktime")
    tick_seconds = int(ticktime.value) if ticktime and ticktime.value.isdecimal() else ERLANG_TICK_SECONDS
    return peer_timeout_seconds or tick_seconds


def read_needs(read_json: Callable[[str], Any]) -> Needs:
    """Return a single reading, which shows only the clients that are attached to a queue. Raises CommandFailed."""
    return NeedsReader(read_json).read()
