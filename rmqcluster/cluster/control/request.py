"""The one way to request an operation: its record in Redis, written only if no other operation is under way."""

import uuid
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Protocol

from rmqcluster.base.commands import STATUS
from rmqcluster.cluster.control import guards
from rmqcluster.cluster.core.actions import StartOperation, StoreAction
from rmqcluster.cluster.core.model import StoreView
from rmqcluster.cluster.core.operations import OperationKind, executor_of
from rmqcluster.cluster.core.records import Event
from rmqcluster.cluster.status.format import shown
from rmqcluster.errors import Busy, OperationRefused, StoreUnavailable

ID_DIGITS = 12  # as the store draws them
SENTENCE_CHARACTERS = 1000
EVENTS_SEARCHED = 200  # far more than are written while one reply is awaited
JUST_NOW = "busy: an operation has just ended, or Redis has lost what it knew and all register. Try again"


class OperatorStore(Protocol):
    """What a request needs of Redis. Each call raises StoreUnavailable."""

    def snapshot(self) -> StoreView: ...

    def apply(self, action: StoreAction) -> bool: ...

    def record_event(self, event: Event) -> None: ...

    def recent_events(self, count: int) -> Sequence[Event]: ...

    def pause(self, why: str, seconds: float | None) -> None: ...

    def resume(self) -> None: ...


@dataclass(frozen=True, slots=True)
class OperationRequest:
    """What the operator requests."""

    kind: OperationKind
    subject: str = ""  # "" for the whole cluster
    consent: bool = False
    target: str | None = None
    why: str = ""
    lost: frozenset[str] | None = None  # members given up for good

    @property
    def words(self) -> str:
        to = f" to {self.target}" if self.target else ""
        return f"{self.kind} {self.subject}".strip() + to

    def as_json(self, operation: str | None, by: str, outcome: str, text: str) -> dict[str, object]:
        """How it stands, the same everywhere; `operation` is the id of the record, if there is one."""
        return {
            "operation": operation,
            "kind": self.kind.value,
            "subject": self.subject,
            "target": self.target,
            "by": by,
            "outcome": outcome,
            "text": text,
        }


def refuse(words: str | None) -> None:
    """Raises OperationRefused if a guard returned a reason."""
    if words is not None:
        raise OperationRefused(f"refused: {shown(words, SENTENCE_CHARACTERS)}. Nothing was changed")


def check_free(view: StoreView) -> None:
    """Raises Busy while an operation is under way."""
    words = guards.busy(view)
    if words is not None:
        raise Busy(words)


def submit(store: OperatorStore, wanted: OperationRequest, by: str, seconds: float) -> str:
    """Write the record, which expires after so many seconds; returns its id.

    Raises Busy when another operation is under way, and StoreUnavailable when Redis is silent.
    """
    start = StartOperation(
        kind=wanted.kind,
        subject=wanted.subject,
        seconds=seconds,
        by=by,
        executor=executor_of(wanted.kind, wanted.subject),
        consent=wanted.consent,
        target=wanted.target,
        why=wanted.why,
        id=uuid.uuid4().hex[:ID_DIGITS],
        lost=wanted.lost,
    )
    if not _write(store, start, wanted):
        raise Busy(guards.busy(store.snapshot()) or JUST_NOW)
    return start.id


def _write(store: OperatorStore, start: StartOperation, wanted: OperationRequest) -> bool:
    """Was the record written? After a lost reply the history tells: the record of a quick operation is gone by then."""
    with suppress(StoreUnavailable):
        return store.apply(start)
    try:
        has_arrived = any(event.operation == start.id for event in store.recent_events(EVENTS_SEARCHED))
        return has_arrived or store.apply(start)
    except StoreUnavailable as error:
        words = f"{error}. {wanted.words} may have been requested all the same: see {STATUS} before you try again"
        raise StoreUnavailable(words) from error


def executor_in_words(view: StoreView, wanted: OperationRequest) -> str:
    """Who carries it out."""
    executor = executor_of(wanted.kind, wanted.subject)
    if executor:
        return f"the supervisor of {executor}"
    return f"the monitor at {view.lease.node}" if view.lease else "the monitor (its lease is free now)"
