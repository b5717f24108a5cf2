"""Decides what a point lacks, and which earlier points must stay because of it. Pure."""

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence

from rmqcluster.backups.deciding.rescues import Candidate, Rescue
from rmqcluster.backups.model.batches import Omission, SavedQueue
from rmqcluster.backups.model.contents import Inventory, QueueName, needed_stamps
from rmqcluster.backups.model.exported import Exported
from rmqcluster.backups.model.held import HeldQueue
from rmqcluster.backups.model.summary import Pin, PointSummary
from rmqcluster.base.text import listed, printable
from rmqcluster.cluster.core.points import Gap, GapKind
from rmqcluster.cluster.core.queues.purges import LossKind, PlacedLoss
from rmqcluster.cluster.core.versions import MESSAGE_BACKUPS

DETAIL_CHARACTERS = 240
NAMES_SHOWN = 3
# A loss is nearly always reported within this many points. Only if it was not are all points searched.
SEARCHED_POINTS = 4
# A point would have these queues' messages if it could. NOT_CHOSEN stands for too large for the local volume.
UNSAVED = (Omission.FAILED, Omission.NOT_CHOSEN)
History = Mapping[int, Sequence[SavedQueue]]  # what each of some points has of some queues


def detail(text: object) -> str:
    """Return a text as it may go into the record."""
    return printable(str(text), DETAIL_CHARACTERS)


def queue_gaps(queues: Sequence[SavedQueue], inventory: Inventory) -> Iterator[Gap]:
    """Yield the gaps that the queues' omissions make. A classic queue that is known to be empty makes none."""
    if not MESSAGE_BACKUPS.works_on(inventory.version):
        yield Gap(GapKind.SERIES, detail(f"they cannot be read on RabbitMQ {inventory.version}"))
        return
    kinds = {
        Omission.FAILED: GapKind.UNREADABLE,
        Omission.NOT_CHOSEN: GapKind.TOO_LARGE,
        Omission.TYPE: GapKind.CLASSIC,
    }
    for omission, kind in kinds.items():
        omitted = [queue for queue in queues if queue.omission is omission]
        if omitted := [queue for queue in omitted if omission in UNSAVED or queue.left_out != 0]:
            omitted.sort(key=lambda queue: -(queue.left_out or 0))
            names = listed(tuple(printable(queue.name, 40) for queue in omitted), NAMES_SHOWN)
            text = names + (f": {omitted[0].problem}" if omitted[0].problem else "")
            if kind is GapKind.TOO_LARGE and needed_stamps(inventory):
                text += "; a restore keeps its point there until it has ended, or is given up with restore --abandon"
            counts = [queue.left_out for queue in omitted if queue.left_out is not None]
            yield Gap(kind, detail(text), len(omitted), sum(counts), len(omitted) - len(counts))


def definition_gaps(exported: Exported, undefined: Collection[QueueName]) -> Iterator[Gap]:
    """Yield the gaps of the definitions. `undefined` are the queues that the cut has found, and they lack."""
    names = sorted({*map(str, exported.lacking), *(f"queue {vhost} {name}" for vhost, name in undefined)})
    if exported.is_converting:
        yield Gap(GapKind.CONVERSION)
    elif names:
        yield Gap(GapKind.DEFINITIONS, detail(listed(tuple(names), NAMES_SHOWN)))


def disappeared(losses: Iterable[PlacedLoss], before: Iterable[HeldQueue], now: Iterable[HeldQueue]) -> list[HeldQueue]:
    """Return the queues that had messages, and are gone or declared again without one of these `losses`."""
    deleted = {(loss.vhost, loss.queue) for loss in losses if loss.kind is LossKind.DELETION}
    present = {queue.key: queue for queue in now}

    def is_gone(old: HeldQueue) -> bool:
        new = present.get(old.key)
        return new is None or new.saved.type != old.saved.type or _is_other_incarnation(old, new)

    filled = (old for old in before if old.saved.messages or old.saved.omission in UNSAVED)
    return [old for old in filled if old.key not in deleted and is_gone(old)]


def disappearances(gone: Iterable[HeldQueue], at: float) -> Iterator[PlacedLoss]:
    """Yield a loss for each of these queues, which were missed at this Unix time."""
    for number, old in enumerate(gone):
        facts = (LossKind.DELETION, at, *old.key, old.saved.messages or None)
        yield PlacedLoss(f"{at} {number}", *facts, account="", node="", replicas=old.saved.replicas)


def _is_other_incarnation(old: HeldQueue, new: HeldQueue) -> bool:
    # A queue that is declared again during a cut holds on to the ids of both. Only what was saved tells them apart.
    before, now = (queue.saved.replicas or queue.replicas for queue in (old, new))
    return bool(before and now) and set(before).isdisjoint(now)


def candidates(points: Sequence[PointSummary]) -> list[PointSummary]:
    """Return the points among which is the last that has something. The oldest is first.

    Each point keeps the last ones that have what it lacks, so the search need not go further back.
    """
    numbers = {number for point in points[-SEARCHED_POINTS:] for number in (point.number, *point.kept)}
    return [point for point in points if point.number in numbers]


def pins(found: Iterable[Rescue], numbers: Mapping[Candidate, int]) -> Iterator[Pin]:
    """Yield a pin for the point that each recorded loss needs."""
    for rescue in found:
        if rescue.loss and (point := rescue.to_keep):
            what = rescue.loss.kind.value if rescue.loss.node else "disappearance"
            reason = f"before the {what} of {printable(rescue.queue[1], 80)}"
            yield Pin(numbers[point], reason, point.count(rescue.queue) or 0)


def kept(
    gaps: Iterable[Gap], unsaved: Collection[QueueName], points: Sequence[PointSummary], history: History
) -> set[int]:
    """Return, for each thing that a new point lacks, the last of the earlier `points` that has it."""
    newest_first = candidates(points)[::-1]
    having = [[point.number for point in newest_first if _fills(point, gap.kind)] for gap in gaps]
    whole = {number: {queue.key for queue in queues if not queue.omission} for number, queues in history.items()}
    having += [[point.number for point in newest_first if key in whole.get(point.number, ())] for key in unsaved]
    return {numbers[0] for numbers in having if numbers}


def _fills(point: PointSummary, kind: str) -> bool:
    """Tell whether a point has what a gap of this kind stands for. Single queues are judged by their history."""
    if kind in (GapKind.TASKS, GapKind.TASKS_OFF):
        return point.manifest.database is not None
    if kind in (GapKind.DIRECTORY, GapKind.SETUP):
        return point.has_directory
    is_of_the_whole = kind in (GapKind.CONVERSION, GapKind.DEFINITIONS, GapKind.SERIES)
    return is_of_the_whole and all(gap.kind != kind for gap in point.gaps)
