"""The repairs that the lease holder carries out by itself: when one is due, and what the operator is told. Pure.

Each is a kind of operation of its own, so that members announce which of them they know.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass

from rmqcluster.commands import Advice, Command
from rmqcluster.core import evidence as e
from rmqcluster.core import upkeep as u
from rmqcluster.core.model import Observation
from rmqcluster.core.operations import OperationKind
from rmqcluster.core.queues import facts as q
from rmqcluster.core.remarks import NoteKind, QueueNote

TRIES_MAX = 3
RETRY_SECONDS = 20.0  # from the end of a try to the inspection that may start the next
CURED_SECONDS = 60.0  # a fault that is back sooner after a try counts as the same
LIST_CHARACTERS = 80  # a note is cut at 400, and its command comes last
MOVE_COORDINATOR = (
    "{ok, All, Leader} = ra:members({rabbit_stream_coordinator, node()}), "
    "ra:transfer_leadership(Leader, hd(All -- [Leader]))."
)


@dataclass(frozen=True, slots=True)
class Repair:
    """One row. `affected` names what needs it, and only on evidence that has lasted."""

    kind: OperationKind
    affected: Callable[[q.QueueReport], tuple[str, ...]]
    fault: str
    by_hand: str


REPAIRS = (
    Repair(
        OperationKind.REPAIR_STREAMS,
        q.untracked_streams,
        "the stream coordinator has lost track of a replica",
        f"run on any member: rabbitmqctl eval '{MOVE_COORDINATOR}'",
    ),
)


@dataclass(frozen=True, slots=True)
class Diagnosis:
    """A repair that an inspection calls for, and what is affected."""

    repair: Repair
    labels: tuple[str, ...]

    def __str__(self) -> str:
        names = u.listed(self.labels)
        shown = names if len(names) <= LIST_CHARACTERS else f"{names[: LIST_CHARACTERS - 3]}..."
        return f"{self.repair.fault}: {shown}"


@q.cache_last
def diagnose(report: q.QueueReport) -> tuple[Diagnosis, ...]:
    """Lists the repairs that this inspection calls for, in the order of `REPAIRS`."""
    return tuple(Diagnosis(repair, labels) for repair in REPAIRS if (labels := repair.affected(report)))


def due(o: Observation) -> Diagnosis | None:
    """Chooses the repair to begin now, if any."""
    if o.queues is None or not u.is_current(o):
        return None
    return next((diagnosis for diagnosis in diagnose(o.queues) if _may_try(o, diagnosis.repair.kind)), None)


def cured(o: Observation) -> list[OperationKind]:
    """Lists the repairs whose tries no longer count: well after the last one, an inspection found all in order."""
    if not o.repair_tries or o.queues is None or diagnose(o.queues) or not u.is_fully_replicated(o):
        return []
    return [kind for kind, ended_at in o.repair_tries.items() if o.queues_at >= ended_at[-1] + CURED_SECONDS]


def notes(o: Observation, diagnoses: tuple[Diagnosis, ...]) -> Iterator[QueueNote]:
    """Reports each fault, with a command only if the monitor will not repair it."""
    for diagnosis in diagnoses:
        repair = diagnosis.repair
        fault = f"STUCK, {diagnosis}"
        if _has_given_up(o, repair.kind):
            do = Advice("look for the cause with ", Command("history"), f" and then {repair.by_hand}")
            yield QueueNote(f"{fault}; the monitor gave up after {TRIES_MAX} repairs", do, NoteKind.STUCK)
        elif o.disk.adopting:
            yield QueueNote(f"{fault}; not repaired before the cluster is adopted", repair.by_hand, NoteKind.STUCK)
        elif not _is_known_to_all(o, repair.kind):
            yield QueueNote(f"{fault}; not repaired beside an older or silent member", repair.by_hand, NoteKind.STUCK)
        else:
            yield QueueNote(fault, kind=NoteKind.REPAIR_DUE)


def _has_given_up(o: Observation, kind: OperationKind) -> bool:
    """Are the tries used up? If the last one succeeded, only a later inspection can show that the fault is back."""
    ended_at = o.repair_tries.get(kind, ())
    return len(ended_at) >= TRIES_MAX and (o.act_failed_at is not None or o.queues_at >= ended_at[-1])


def _may_try(o: Observation, kind: OperationKind) -> bool:
    ended_at = o.repair_tries.get(kind, ())
    has_rested = not ended_at or o.queues_at >= ended_at[-1] + RETRY_SECONDS
    return len(ended_at) < TRIES_MAX and has_rested and _is_known_to_all(o, kind)


def _is_known_to_all(o: Observation, kind: OperationKind) -> bool:
    """Has every member that runs announced this kind? An older release would take its record for absent."""
    others = e.others(o)
    are_heard = u.usable(o) - {o.me} <= others.keys()
    return are_heard and all(kind.value in announced.operations for announced in others.values())
