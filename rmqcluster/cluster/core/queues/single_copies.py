"""Counts the durable queues, and the data of plugins, that have one copy and would be lost with its disk. Pure.

The lease holder announces the results, so that `status` and `replace` can warn the operator.
"""

from collections import Counter
from dataclasses import dataclass

from rmqcluster.base.text import printable
from rmqcluster.cluster.core.queues import helpers
from rmqcluster.cluster.core.queues.facts import QueueFacts, QueueReport, dies_with
from rmqcluster.cluster.core.queues.parts import PartKind, PartState

HELPER_PREFIX = "rmqcluster."  # begins the names of rmqcluster's own queues
NAMED_MAX = 4
LABEL_CHARACTERS = 80  # limited, because the labels are sent with every announcement
LABELS_MAX = 10


@dataclass(frozen=True, slots=True)
class MemberCount:
    """How many messages one member's queues with one copy held when they were last counted."""

    node: str
    messages: int


@dataclass(frozen=True, slots=True)
class AtRisk:
    """The messages that deserve a warning, since another type of queue or another replica would protect them."""

    messages: int = 0
    queues: int = 0  # how many hold them
    largest: tuple[str, ...] = ()  # as in `SingleCopies`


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
    last_counted: int | None = None  # the messages that the `uncounted` queues had before; None if that is unknown
    by_member: tuple[MemberCount, ...] = ()  # a member that is down keeps its last count
    no_room: int = 0  # how many are classic because no further quorum queue fitted into memory
    without_type_choice: tuple[str, ...] = ()  # as in `QueueReport`
    stay_classic: int = 0  # how many other classic queues `convert --all` would leave as they are
    at_risk: AtRisk | None = None  # None if it is unknown whether there are any, as with a lease holder of 0.19.0


def has_one_copy(queue: QueueFacts) -> bool:
    """Tell whether the queue is meant to last, but has only one copy.

    Transient queues, auto-delete queues and rmqcluster's own empty helper queues are not meant to last.
    """
    if not queue.durable or queue.auto_delete or (queue.name.startswith(HELPER_PREFIX) and not _held(queue)):
        return False
    return len(queue.members) == 1 if queue.is_replicated else not queue.mirrored


def count(report: QueueReport, earlier: SingleCopies | None = None) -> SingleCopies:
    """Summarise the queues and the plugins' data that have only one copy.

    What cannot be counted on a member that is down is taken from the `earlier` summary.
    """
    earlier = earlier or SingleCopies()

    def rank(queue: QueueFacts) -> tuple[int, int, str]:
        """Put the largest first. One that is down only seems empty, so it keeps its place among those named."""
        stays_named = queue.leader not in report.running and _short_label(queue) in earlier.largest
        place = earlier.largest.index(_short_label(queue)) if stays_named else NAMED_MAX
        return place, -_held(queue), queue.label

    single = [queue for queue in report.queues if has_one_copy(queue)]
    unmarked = sorted((queue for queue in single if not queue.on_purpose), key=rank)
    uncounted = [queue for queue in unmarked if queue.leader not in report.running]
    away = {_home(queue) for queue in uncounted}
    uncountable = away | _unread(report)
    counts = _counts_by_member(unmarked, uncountable, earlier)
    # The count of a running member would include its other queues, which are in `messages` already.
    is_remembered = bool(away) and away <= counts.keys() - report.running
    return SingleCopies(
        queues=len(unmarked),
        classic=sum(not queue.is_replicated for queue in unmarked),
        messages=sum(map(_held, unmarked)),
        uncounted=len(uncounted),
        on_purpose=len(single) - len(unmarked),
        largest=tuple(map(_short_label, unmarked[:NAMED_MAX])),
        plugin_rows=sum(table.rows or 0 for table in report.plugin_data.single_copies),
        last_counted=sum(counts[node] for node in away) if is_remembered else None,
        by_member=tuple(MemberCount(node, messages) for node, messages in sorted(counts.items())),
        no_room=sum(queue.had_no_room and not queue.is_replicated for queue in unmarked),
        without_type_choice=tuple(sorted(report.without_type_choice)),
        stay_classic=sum(queue.stays_classic and not queue.had_no_room for queue in unmarked),
        at_risk=_at_risk(unmarked, uncountable, is_alone=len(report.members) == 1),
    )


def _at_risk(ranked: list[QueueFacts], uncountable: set[str], *, is_alone: bool) -> AtRisk | None:
    """Sum up the messages of these queues, or return None if none were seen but some queues could not be counted.

    A conversion empties its helpers by itself. With one member, all has one copy, but only a classic queue is also
    missing from the restore points.
    """
    queues = [
        queue
        for queue in ranked
        if not queue.name.startswith(helpers.PREFIX) and not (is_alone and queue.is_replicated)
    ]
    holding = [queue for queue in queues if _held(queue)]
    if not holding and any(_home(queue) in uncountable for queue in queues):
        return None
    return AtRisk(sum(map(_held, holding)), len(holding), tuple(map(_short_label, holding[:NAMED_MAX])))


def _counts_by_member(queues: list[QueueFacts], uncountable: set[str], earlier: SingleCopies) -> dict[str, int]:
    """Sum up each member's messages. One that is `uncountable` keeps its earlier count, or has none."""
    counts: Counter[str] = Counter()
    for queue in queues:
        counts[_home(queue)] += _held(queue)
    kept = {member.node: member.messages for member in earlier.by_member if member.node in uncountable}
    return {node: messages for node, messages in counts.items() if node not in uncountable} | kept


def _unread(report: QueueReport) -> set[str]:
    """Return the running members whose queues may only seem empty, as just before a broker is seen to be down."""
    return {part.node for part in report.down_parts if part.kind is PartKind.VHOST or part.state is PartState.UNKNOWN}


def _home(queue: QueueFacts) -> str:
    """Return the member that has the queue's only copy, or "" if that is unknown."""
    return min(queue.members) if queue.is_replicated else queue.leader or ""


def _short_label(queue: QueueFacts) -> str:
    return printable(queue.label, LABEL_CHARACTERS)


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
