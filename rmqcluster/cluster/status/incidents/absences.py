"""Works out from all members' events when each member was away and why, and when too many were away for a majority."""

import math
from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field

from rmqcluster.cluster.core.history_days import COMINGS_AND_GOINGS
from rmqcluster.cluster.core.operations import JOINS
from rmqcluster.cluster.core.records import Event
from rmqcluster.cluster.core.remarks import Code
from rmqcluster.cluster.core.sightings import AbsenceCause, number_in, operation_in, subject_of

FIRST_HAND_SECONDS = 15.0  # a stop this soon after a member was missed is why it was missed
PARTITION_SECONDS = 120.0  # both sides of a partition notice it within this time
PLANNED = (AbsenceCause.DRAIN, AbsenceCause.STOP)
_VAGUE = (AbsenceCause.DOWN, AbsenceCause.UNSEEN, AbsenceCause.MISSING)
_CAUSES_BY_KIND = {"crash": AbsenceCause.CRASH, "kill": AbsenceCause.ENDED, "stop": AbsenceCause.ENDED}
Period = tuple[float, float]  # its end is infinite while it lasts


@dataclass(slots=True, eq=False)
class AbsenceTrace:
    """What the events say about one period in which a member served no clients."""

    node: str
    cause: AbsenceCause
    began_at: float  # if the cause is MISSING, it began at some unknown time before
    size: int  # the cluster's; 0 if unknown
    ended_at: float | None = None
    down_at: float | None = None  # since when it has not counted for the majority, which a drained member still does
    was_started: bool = False  # its supervisor has started since
    was_booted: bool = False  # its broker has
    has_lost_disk: bool = False
    has_left: bool = False  # it ended because the member was removed
    repeats_until: float = 0.0  # more absences followed until then, whose events were thinned out
    events: list[Event] = field(default_factory=list)

    @property
    def is_planned(self) -> bool:
        return self.cause in PLANNED and not self.has_lost_disk

    @property
    def period(self) -> Period:
        return self.began_at, math.inf if self.ended_at is None else self.ended_at


class _Tracer:
    """Follows the events, oldest first, and collects the `absences`."""

    def __init__(self, events: Sequence[Event]) -> None:
        self.absences: list[AbsenceTrace] = []
        self._latest: dict[str, AbsenceTrace] = {}
        self._serving: set[str] = set()
        self._outsiders: set[str] = set()  # nodes that have not joined yet, or have left
        self._size = 0
        self._is_founding = False
        self._has_sightings = False  # Stored format: releases up to 0.18.2 made none.
        self._missed_at = defaultdict[tuple[str, str], list[float]](list)  # by the witness, and the member
        for event in events:
            if event.code == Code.AWAY and event.values[2:3] == (AbsenceCause.UNSEEN,):
                self._missed_at[event.actor, event.values[0]].append(event.at)

    def follow(self, event: Event) -> None:
        node = subject_of(event)
        if node in self._latest and event.at <= self._latest[node].repeats_until:
            return  # a peer has kept it, but not necessarily its neighbours
        if event.code in (Code.SERVES, Code.AWAY):
            self._has_sightings = True
            self._is_founding = False
            self._size = int(number_in(event, 1)) or self._size
        if event.code == Code.SERVES or (event.kind == "boot" and not self._has_sightings and self._open(node)):
            self._serving.add(node)
            self._outsiders.discard(node)
            self._end(node, event)
            if listed := event.values[2:]:
                for other in sorted(self._latest.keys() - {*listed}):
                    self._left(other, event)
        elif event.code == Code.AWAY and event.values[2:3] == (AbsenceCause.MINORITY,):
            self._minority(event)
        elif cause := self._cause_in(event):
            self._away(node, cause, event)
        elif event.code == Code.LEFT:
            self._left(node, event)
        elif event.code == Code.OMITTED and event.values:
            self._omitted(event)
        else:
            self._progress(node, event)

    def _open(self, node: str) -> AbsenceTrace | None:
        absence = self._latest.get(node)
        return absence if absence is not None and absence.ended_at is None else None

    def _cause_in(self, event: Event) -> AbsenceCause | None:
        """Return the cause of the absence that this event shows, or None if it shows none."""
        if event.code == Code.AWAY and len(event.values) > 2:
            return next((cause for cause in AbsenceCause if cause == event.values[2]), AbsenceCause.UNSEEN)
        if event.code == Code.STOP_REQUESTED:
            return AbsenceCause.STOP
        if event.code == Code.LOST:  # it may be written after the member is back, so a sighting is better evidence
            return None if self._has_sightings else AbsenceCause.UNSEEN
        return _CAUSES_BY_KIND.get(event.kind)

    def _away(self, node: str, cause: AbsenceCause, event: Event) -> None:
        if node in self._outsiders or self._is_founding:
            return
        absence = self._open(node)
        if absence and absence.down_at is None and cause is AbsenceCause.DOWN:
            return  # the next event tells whether this drained member was stopped or has crashed
        if absence and absence.down_at is None and cause not in PLANNED:  # it has failed during its maintenance
            absence.ended_at = event.at
            absence = None
        if absence is None:
            absence = self._latest[node] = AbsenceTrace(node, cause, event.at, self._size)
            self.absences.append(absence)
        elif absence.cause in _VAGUE and cause not in _VAGUE and not (absence.was_started or absence.was_booted):
            if cause not in PLANNED or event.at - absence.began_at < FIRST_HAND_SECONDS:
                absence.cause = cause
        elif absence.cause is AbsenceCause.DRAIN and cause is AbsenceCause.STOP:
            absence.cause = cause
        if absence.down_at is None and cause is not AbsenceCause.DRAIN:
            absence.down_at = event.at
        self._serving.discard(node)
        absence.events.append(event)

    def _minority(self, event: Event) -> None:
        """Follow a member that sees no majority. Those that it misses are away too, unless they have missed it."""
        node, missed = event.values[0], event.values[3:]
        times = (at for other in missed for at in self._missed_at[other, node])
        if not missed or any(abs(at - event.at) < PARTITION_SECONDS for at in times):
            self._away(node, AbsenceCause.CUT_OFF, event)
            return
        for other in missed:
            self._away(other, AbsenceCause.UNSEEN, event)
        self._away(node, AbsenceCause.MINORITY, event)
        if (absence := self._open(node)) and absence.cause is AbsenceCause.SILENT:  # it was waiting for the others
            absence.cause = AbsenceCause.MINORITY

    def _end(self, node: str, event: Event) -> None:
        if absence := self._open(node):
            absence.ended_at = event.at
            absence.was_booted |= event.kind == "boot"
            absence.events.append(event)

    def _left(self, node: str, event: Event) -> None:
        absence = self._open(node)
        if absence and absence.has_lost_disk:  # its old self is forgotten before the new one joins
            return
        if absence:
            absence.has_left = True
        self._end(node, event)
        self._serving.discard(node)
        self._outsiders.add(node)

    def _omitted(self, event: Event) -> None:
        node, _, topic = event.values[0].partition(" ")
        if topic == COMINGS_AND_GOINGS and (absence := self._latest.get(node)):
            absence.repeats_until = max(absence.repeats_until, number_in(event, 1))
            absence.events.append(event)
            self._end(node, event)
            self._serving.discard(node)

    def _progress(self, node: str, event: Event) -> None:
        """Follow an event that may be a step on a member's way back."""
        if event.kind == "start" and node in self._serving:
            self._away(node, AbsenceCause.MISSING, event)
        kind, subject = operation_in(event)
        node = subject if kind in JOINS else node
        is_blank = kind in JOINS or (event.kind == "aside" and event.code != Code.REPAIR)
        absence = self._open(node)
        if event.kind in ("ClaimFounding", "CommitFounding"):
            self._is_founding = event.kind == "ClaimFounding"
        if absence is None:
            if is_blank and node not in self._serving:
                self._outsiders.add(node)
            return
        absence.was_started |= event.kind == "start"
        absence.was_booted |= event.kind == "boot"
        absence.has_lost_disk |= is_blank
        if event.kind in ("start", "boot", "stopped", "exit", "member") or event.code == Code.LOST:
            absence.events.append(event)


def trace_absences(events: Sequence[Event]) -> list[AbsenceTrace]:
    """Return all absences in the order in which they began. The events are given oldest first."""
    tracer = _Tracer(events)
    for event in events:
        tracer.follow(event)
    return tracer.absences


def without_majority(absences: Sequence[AbsenceTrace]) -> Iterator[Period]:
    """Yield the periods in which no majority of the members was there."""
    down = [absence for absence in absences if absence.down_at is not None]
    changes = [(absence.down_at or 0.0, 1, absence.size) for absence in down]
    changes += [(absence.ended_at, -1, absence.size) for absence in down if absence.ended_at is not None]
    count = 0
    began_at: float | None = None
    for at, change, size in sorted(changes):
        count += change
        lacks_majority = size > 0 and 2 * count >= size
        if lacks_majority and began_at is None:
            began_at = at
        elif not lacks_majority and began_at is not None:
            yield began_at, at
            began_at = None
    if began_at is not None:
        yield began_at, math.inf


def overlap(first: Period, second: Period) -> bool:
    return first[0] < second[1] and second[0] < first[1]


def total_seconds(periods: Sequence[Period], now: float) -> float:
    """Return for how long at least one of the periods has lasted."""
    total = 0.0
    counted_until = -math.inf
    for began_at, ended_at in sorted(periods):
        total += max(0.0, min(ended_at, now) - max(began_at, counted_until))
        counted_until = max(counted_until, ended_at)
    return total
