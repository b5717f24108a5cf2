"""Requests an operation for an operator, by writing its record to Redis unless another operation is under way.

Commands and the HTTP API both call `submit`. The executor then finds the record, and carries the operation out.
A command first waits for the monitor's *upkeep*, such as its own rebalance, which the operator could not foresee.
"""

import uuid
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Protocol, TypeVar

from rmqcluster.base.commands import STATUS
from rmqcluster.base.retry import Retry, changes
from rmqcluster.base.text import Say
from rmqcluster.cluster.control import guards
from rmqcluster.cluster.core.actions import StartOperation, StoreAction
from rmqcluster.cluster.core.model import StoreView
from rmqcluster.cluster.core.operations import Operation, OperationKind, executor_of, in_words, is_upkeep
from rmqcluster.cluster.core.records import Event
from rmqcluster.cluster.status.format import shown
from rmqcluster.errors import Busy, OperationRefused, StoreUnavailable

T = TypeVar("T")
UPKEEP_SECONDS = 60.0  # how long a command waits for the monitor's upkeep
UPKEEP_POLL_SECONDS = 0.1
ID_DIGITS = 12  # the length of an operation's id, the same as of those that the store generates
SENTENCE_CHARACTERS = 1000  # the longest refusal that is shown
EVENTS_SEARCHED = 200  # far more events than are written while one reply is awaited
JUST_NOW = "busy: an operation has just ended, or Redis has lost what it knew and all register. Try again"


class BusyWithUpkeep(Busy):
    """The operation in the way is the monitor's upkeep, which usually ends within seconds."""


class OperatorStore(Protocol):
    """The part of the store that an operator's commands need. Each method may raise StoreUnavailable."""

    def snapshot(self) -> StoreView: ...

    def apply(self, action: StoreAction) -> bool: ...

    def record_event(self, event: Event) -> None: ...

    def recent_events(self, count: int) -> Sequence[Event]: ...

    def pause(self, why: str, seconds: float | None) -> None: ...

    def resume(self) -> None: ...


@dataclass(frozen=True, slots=True)
class OperationRequest:
    """An operation that the operator requests. The fields become those of the `Operation` in Redis."""

    kind: OperationKind
    subject: str = ""  # the node that it concerns; "" for the whole cluster
    consent: bool = False  # the operator accepts the loss of data
    target: str | None = None  # the new master of a failover
    why: str = ""
    lost: frozenset[str] | None = None  # the members that are given up, or that leave, for good

    @property
    def words(self) -> str:
        """A short description, such as "drain rabbit@b" or "failover to rabbit@c"."""
        target_suffix = f" to {self.target}" if self.target else ""
        return f"{self.kind} {self.subject}".strip() + target_suffix

    def as_json(self, operation: str | None, by: str, outcome: str, text: str) -> dict[str, object]:
        """Describe the request and its outcome, in the one form that both `--json` and the HTTP API use.

        `operation` is the id of its record, or None if none was written.
        """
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
    """Raise OperationRefused if `words`, the result of a guard, is a reason and not None."""
    if words is not None:
        raise OperationRefused(f"refused: {shown(words, SENTENCE_CHARACTERS)}. Nothing was changed")


def check_free(view: StoreView) -> None:
    """Raise Busy if an operation is under way, or its subclass BusyWithUpkeep if that is the monitor's upkeep."""
    if view.operation is not None:
        error_type = BusyWithUpkeep if is_upkeep(view.operation) else Busy
        raise error_type(guards.busy(view))


def check_free_soon(view: StoreView) -> None:
    """Raise Busy if an operation is under way that a command does not wait for."""
    with suppress(BusyWithUpkeep):
        check_free(view)


def after_upkeep(store: OperatorStore, attempt: Callable[[], T], say: Say) -> T:
    """Return the result of `attempt`, repeating it for up to UPKEEP_SECONDS while it raises BusyWithUpkeep.

    `say` gets one line for each operation that is waited for.
    """
    report = changes(say)
    retry = Retry(UPKEEP_SECONDS, UPKEEP_POLL_SECONDS, (BusyWithUpkeep,))
    return retry.call(attempt, lambda _: report(waiting_line(store.snapshot().operation, UPKEEP_SECONDS)))


def waiting_line(operation: Operation | None, seconds: float) -> str:
    """Say that a command waits up to `seconds` for this operation. Return "" if there is none."""
    if operation is None:
        return ""
    return f"waiting up to {seconds:g} s for {shown(in_words(operation), SENTENCE_CHARACTERS)} to end"


def submit(store: OperatorStore, wanted: OperationRequest, by: str, seconds: float) -> str:
    """Write the record of the `wanted` operation, which expires after `seconds`, and return its id.

    `by` names the operator. The caller has to run the operation's guard first. Raises Busy if another operation is
    under way, or if Redis has just lost data and takes no new operation yet. Raises StoreUnavailable if Redis does not
    answer.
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
    for _ in range(2):  # the operation in the way may end between the write and the reading
        if _write(store, start, wanted):
            return start.id
        check_free(store.snapshot())
    raise Busy(JUST_NOW)


def _write(store: OperatorStore, start: StartOperation, wanted: OperationRequest) -> bool:
    """Write the operation's record, and tell whether Redis accepted it.

    If the reply is lost, the write is repeated once, unless the history shows that it has arrived. The record itself
    would not tell, because that of a quick operation is gone by then.
    """
    with suppress(StoreUnavailable):
        return store.apply(start)
    try:
        has_arrived = any(event.operation == start.id for event in store.recent_events(EVENTS_SEARCHED))
        return has_arrived or store.apply(start)
    except StoreUnavailable as error:
        message = f"{error}. {wanted.words} may have been requested all the same: see {STATUS} before you try again"
        raise StoreUnavailable(message) from error


def executor_in_words(view: StoreView, wanted: OperationRequest) -> str:
    """Say who will carry out the operation, as in "the supervisor of rabbit@b"."""
    executor = executor_of(wanted.kind, wanted.subject)
    if executor:
        return f"the supervisor of {executor}"
    return f"the monitor at {view.lease.node}" if view.lease else "the monitor (its lease is free now)"
