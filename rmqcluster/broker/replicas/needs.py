"""Asks a broker which members the queues need, in a way that works while its links are bad."""

import math
import time
from collections.abc import Callable
from typing import Any

from rmqcluster.base.text import printable
from rmqcluster.broker.erlang.modules import Modules
from rmqcluster.broker.replicas import federation
from rmqcluster.cluster.core.links import Needs

LABEL_CHARACTERS = 120
# How long a queue counts as being in use after the last sign of that. When a bad link breaks the brokers' connection,
# clients are detached from the queue until they next use it.
IN_USE_SECONDS = 60.0
EXPRESSION = Modules("rmqcluster_needs").call("read")


class NeedsReader:
    """Reads this member's broker again and again, and compares the readings to see where messages are being sent."""

    def __init__(self, read_json: Callable[[str], Any], monotonic: Callable[[], float] = time.monotonic) -> None:
        self._read_json = read_json
        self._monotonic = monotonic
        self._read_at = -math.inf
        self._traffic: dict[tuple[str, str], int] = {}  # by member and queue
        self._last_use: dict[str, tuple[str, float]] = {}  # by member: a queue, and when it was seen in use

    def read(self) -> Needs:
        """Return the broker's answer. Raises CommandFailed."""
        answer = self._read_json(EXPRESSION)
        in_use = self._queues_in_use(answer)
        only_copy = in_use.pop(answer["node"], "")
        return Needs(
            voters=_labels_by_node(dict(answer["voters"])),
            only_copy=printable(only_copy, LABEL_CHARACTERS),
            clients=answer["clients"],
            used_copies=_labels_by_node(in_use),
            has_unnamed_links=federation.are_unnamed(federation.surveyed(answer["links"])),
        )

    def _queues_in_use(self, answer: Any) -> dict[str, str]:
        """Record this reading, and map each member to a queue in use that it alone has."""
        now = self._monotonic()
        traffic = {(node, label): count for node, label, count in answer["traffic"]}
        is_comparable = now - self._read_at <= IN_USE_SECONDS
        receiving = [queue for queue, count in traffic.items() if is_comparable and count > self._traffic.get(queue, 0)]
        for node, label in (dict(receiving) | dict(answer["in_use"])).items():
            self._last_use[node] = (label, now)
        self._read_at = now
        self._traffic = traffic
        return {node: label for node, (label, seen_at) in self._last_use.items() if now - seen_at <= IN_USE_SECONDS}


def _labels_by_node(labels: dict[str, str]) -> tuple[tuple[str, str], ...]:
    return tuple((node, printable(label, LABEL_CHARACTERS)) for node, label in sorted(labels.items()))
