"""Counts the durable queues, and the data of plugins, that have one copy and would be lost with its disk. Pure.

The lease holder announces the results, so that `status` and `replace` can warn the operator.
"""

from dataclasses import dataclass

from rmqcluster.base.text import printable
from rmqcluster.cluster.core.queues.facts import QueueFacts, QueueReport, dies_with

HELPER_PREFIX = "rmqcluster."  # begins the names of rmqcluster's own queues
NAMED_MAX = 4
LABEL_CHARACTERS = 80  # limited, because the labels are sent with every announcement
LABELS_MAX = 10


@dataclass(frozen=True, slots=True)
class SingleCopies:
    """A summary of the queues that have only one copy, in all virtual hosts.

    Queues that the operator has marked as intended (see `on_purpose.py`) count only in `on_purpose`.
    """

    queues: int = 0
    classic: int = 0  # how many of those are classic; the others are quorum queues and streams with one replica
    messages: int = 0  # ready or unacknowledged
    uncounted: int = 0  # how many of the queues are down, so that their messages are missing from `messages`
    on_purpose: int = 0
    largest: tuple[str, ...] = ()  # the labels of those with the most messages, such as "shop mail"
    plugin_rows: int = 0  # rows with one copy in the tables of plugins, retained MQTT messages included


def has_one_copy(queue: QueueFacts) -> bool:
    """Tell whether the queue is meant to last, but has only one copy.

    Transient queues, auto-delete queues and rmqcluster's own empty helper queues are not meant to last.
    """
    if not queue.durable or queue.auto_delete or (queue.name.startswith(HELPER_PREFIX) and not _held(queue)):
        return False
    return len(queue.members) == 1 if queue.is_replicated else not queue.mirrored


def count(report: QueueReport) -> SingleCopies:
    """Summarise the queues and the plugins' data that have only one copy."""
    single = [queue for queue in report.queues if has_one_copy(queue)]
    unmarked = sorted(
        (queue for queue in single if not queue.on_purpose), key=lambda queue: (-_held(queue), queue.label)
    )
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
    """Count the queue's messages, whether ready or unacknowledged."""
    return queue.messages + queue.unacknowledged


@dataclass(frozen=True, slots=True)
class OnlyCopies:
    """The queues and streams, in all virtual hosts, that would be lost with one member's disk."""

    node: str
    count: int
    labels: tuple[str, ...]  # the first few


def only_on(report: QueueReport, node: str) -> OnlyCopies:
    """Return the queues and streams that count as lost with `node`.

    Unlike `count`, this also includes those that are auto-delete, mirrored, or marked as classic on purpose.
    """
    labels = dies_with(report, node)
    return OnlyCopies(node, len(labels), tuple(printable(label, LABEL_CHARACTERS) for label in labels[:LABELS_MAX]))
