"""The durable queues, and the data of plugins, that are lost with one member's disk. Pure."""

from dataclasses import dataclass

from rmqcluster.base.text import printable
from rmqcluster.cluster.core.queues.facts import QueueFacts, QueueReport, dies_with

HELPER_PREFIX = "rmqcluster."
NAMED_MAX = 4
LABEL_CHARACTERS = 80  # they travel in every announcement
LABELS_MAX = 10


@dataclass(frozen=True, slots=True)
class SingleCopies:
    """Of all virtual hosts. Queues that are marked count in `on_purpose` alone."""

    queues: int = 0
    classic: int = 0  # the others are quorum queues and streams with one replica
    messages: int = 0  # ready or unacknowledged
    uncounted: int = 0  # queues that are down, whose messages are missing from that sum
    on_purpose: int = 0
    largest: tuple[str, ...] = ()  # "shop mail"
    plugin_rows: int = 0  # in the tables of plugins, retained MQTT messages included


def has_one_copy(queue: QueueFacts) -> bool:
    """Queues that are not meant to last are left out: transient and auto-delete ones, and our own empty helpers."""
    if not queue.durable or queue.auto_delete or (queue.name.startswith(HELPER_PREFIX) and not _held(queue)):
        return False
    return len(queue.members) == 1 if queue.is_replicated else not queue.mirrored


def count(report: QueueReport) -> SingleCopies:
    single = [queue for queue in report.queues if has_one_copy(queue)]
    unmarked = sorted((queue for queue in single if not queue.on_purpose), key=lambda q: (-_held(q), q.label))
    return SingleCopies(
        queues=len(unmarked),
        classic=sum(not queue.is_replicated for queue in unmarked),
        messages=sum(map(_held, unmarked)),
        uncounted=sum(queue.leader not in report.running for queue in unmarked),
        on_purpose=len(single) - len(unmarked),
        largest=tuple(printable(queue.label, LABEL_CHARACTERS) for queue in unmarked[:NAMED_MAX]),
        plugin_rows=sum(table.rows or 0 for table in report.plugin_data.single_copies),
    )


def _held(queue: QueueFacts) -> int:
    return queue.messages + queue.unacknowledged


@dataclass(frozen=True, slots=True)
class OnlyCopies:
    """The queues and streams, in all virtual hosts, that would be lost with one member's disk."""

    node: str
    count: int
    labels: tuple[str, ...]  # the first few


def only_on(report: QueueReport, node: str) -> OnlyCopies:
    labels = dies_with(report, node)
    return OnlyCopies(node, len(labels), tuple(printable(label, LABEL_CHARACTERS) for label in labels[:LABELS_MAX]))
