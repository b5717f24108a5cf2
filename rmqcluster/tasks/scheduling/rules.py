"""The table that decides what becomes of a task when something happens to it. It does no I/O.

The first row of `RULES` whose event type and conditions match decides. Only the leading scheduler follows the table,
and it records each change of state in the task's history with the row's number and reason.

Most functions here are the rows' conditions, which return a bool, and their actions, which return a `Transition`. Their
names appear in the table in docs/tasks.md. Each takes the `Case` as `c`.

A worker may *reserve* a task before it has a free slot for it. The state of such a task is already RUNNING.
"""

import zlib
from collections.abc import Callable
from dataclasses import dataclass, replace

from rmqcluster.tasks.losses import FIRST_LOSS_RULE, FREE_LOSS_RULE
from rmqcluster.tasks.model import State, Task
from rmqcluster.tasks.protocol.messages import RETRY_SECONDS_MAX, Release, Result, TaskClaim, Ticket
from rmqcluster.tasks.separation import SEPARATION_RULE, concurrency_after, describe_sharing

POSTPONED_MAX = 100  # how often one task may postpone itself
BACKOFF_SECONDS_MAX = 3600.0
JITTER = 0.25  # the share by which a backoff may be longer
UNDELIVERED_SECONDS = 5.0  # the delay before an offer that the brokers have given back is made again


@dataclass(frozen=True, slots=True)
class Held:
    """A worker says that it has the task: it lists the task in a report, or announces that it is starting it."""

    worker: str
    ticket: Ticket
    reserves: bool = False  # it has only reserved the task, and has no slot for it yet


@dataclass(frozen=True, slots=True)
class LeaseEnded:
    """The task's worker has been silent for too long, or has closed its connection if the task is idempotent."""


@dataclass(frozen=True, slots=True)
class NotClaimed:
    """No worker has taken the offer for a long time although one could have, or its addressee is gone or draining."""


@dataclass(frozen=True, slots=True)
class NoSlot:
    """The worker that has claimed the task has had no free slot for too long."""


@dataclass(frozen=True, slots=True)
class TimeOver:
    """The task's deadline has passed."""


@dataclass(frozen=True, slots=True)
class Cancelled:
    """Somebody, named in `by`, has asked for the task to be cancelled."""

    by: str


@dataclass(frozen=True, slots=True)
class Undelivered:
    """The brokers could not deliver the offer to a worker, or have dead-lettered it."""

    ticket: Ticket
    reason: str


# A *word* is something that a worker says about one attempt. Each of these events has a `worker` and a `ticket`.
Word = TaskClaim | Held | Result | Release
Event = Word | Undelivered | LeaseEnded | NotClaimed | NoSlot | TimeOver | Cancelled


@dataclass(frozen=True, slots=True)
class Case:
    """An event and the task that it concerns. `account` is the sender's, if the event is a worker's message."""

    task: Task | None  # None if the event names an attempt of a task that is not offered or running
    event: Event
    account: str = ""
    has_free_slot: bool = True  # whether the sender has a slot, judged by the tasks that it may have started


@dataclass(frozen=True, slots=True)
class Transition:
    """The decision on a case: the task's new state, and how to answer the worker. If `state` is None, it stays."""

    rule: int = 0
    reason: str = ""
    state: State | None = None
    delay_seconds: float = 0.0  # how long until the task may be offered again
    counts: bool = False  # the attempt has used up one of the task's tries
    grant: bool = False  # the worker's claim is granted
    reserves: bool = False  # the task is only reserved: the worker must announce it before starting it
    defers: bool = False  # the claim is decided again when its worker has a free slot
    refusal: str = ""  # why the worker that reports it may not have it
    stop: str = ""  # why the worker that has it must end it


def is_over(c: Case) -> bool:
    """Tell whether the event is about an earlier attempt, or about a task that is not offered or running any more."""
    ticket = c.event.ticket if isinstance(c.event, Word | Undelivered) else None
    return c.task is None or c.task.ticket != ticket or not c.task.is_offered


def is_of_another(c: Case) -> bool:
    """Tell whether the task belongs to a worker other than the sender.

    The account is compared too. The broker has verified it, so no other account can speak for a worker.
    """
    assert c.task is not None
    if not isinstance(c.event, Word) or not c.task.worker:
        return False
    return (c.task.worker, c.task.account) != (c.event.worker, c.account)


def is_claimed(c: Case) -> bool:
    """Tell whether some worker has been given the task's current attempt, to run it or only to reserve it."""
    return c.task is not None and bool(c.task.worker)


def asks_to_reserve(c: Case) -> bool:
    """Tell whether the worker asks to reserve the task, and may do so.

    A task on its last try cannot be newly reserved, because it could run twice if the announcement of its start were
    lost.
    """
    assert c.task is not None
    return isinstance(c.event, TaskClaim | Held) and c.event.reserves and (c.task.has_retries or is_claimed(c))


def is_reserved(c: Case) -> bool:
    """Tell whether a worker has taken the task in advance, and has not yet announced that it starts it."""
    return c.task is not None and c.task.is_reserved


def is_idempotent(c: Case) -> bool:
    """Tell whether the task may run again for free after the loss of its worker.

    Its definition must be idempotent and allow retries, and the task must have lost fewer than `losses.FREE_LOSSES_MAX`
    workers so far.
    """
    return c.task is not None and c.task.is_idempotent


def is_first_loss(c: Case) -> bool:
    """Tell whether no earlier loss of a worker was counted for the task. See `losses.py` for which ones count."""
    return c.task is not None and not c.task.losses


def has_no_slot(c: Case) -> bool:
    """Tell whether starting the task would take a slot that the worker does not have.

    A task that `takes_slot` is running and not merely reserved. It has its slot already, and needs no free one.
    """
    return c.task is not None and not c.task.takes_slot and not c.has_free_slot


def succeeded(c: Case) -> bool:
    return isinstance(c.event, Result) and not c.event.error


def forbids_retry(c: Case) -> bool:
    """Tell whether the worker says that no retry can help, as after `DoNotRetry` or a payload that does not fit."""
    return isinstance(c.event, Result) and c.event.is_final


def asks_for_time(c: Case) -> bool:
    """Tell whether the result asks to postpone the task, which has not been postponed too often yet.

    Either the task itself asked for that, or its worker could not start it.
    """
    return isinstance(c.event, Result) and c.event.again and c.task is not None and c.task.postponed < POSTPONED_MAX


def is_shared_failure(c: Case) -> bool:
    """Tell whether another task in the same shared slot may have caused this failure."""
    is_shared = isinstance(c.event, Result) and bool(c.event.is_shared_failure)
    return is_shared and c.task is not None and c.task.concurrency > 1


def may_run_again(c: Case) -> bool:
    """Tell whether the task may be started more than once at all, however many retries it has left."""
    return c.task is not None and c.task.retries > 0


def was_cut_short(c: Case) -> bool:
    """Tell whether a task that may run only once was given back after it had started."""
    return isinstance(c.event, Release) and c.event.started and c.task is not None and c.task.retries == 0


def has_retries(c: Case) -> bool:
    """Tell whether the task has a retry left, before the current try is counted."""
    return c.task is not None and c.task.has_retries


def _error(c: Case) -> str:
    """Return why the attempt has failed, for the history."""
    if isinstance(c.event, Release):
        return f"it was ended before it was done, and may run only once: {c.event.reason}"
    return c.event.error if isinstance(c.event, Result) else "its worker was lost, and the outcome is unknown"


def _backoff(c: Case) -> float:
    """Return the exponential delay before the next retry, with jitter so that tasks do not all return together.

    The jitter comes from the attempt's random token, so this function needs no randomness of its own.
    """
    assert c.task is not None
    stretch = 1 + JITTER * zlib.crc32(c.task.token.encode()) / 2**32
    return stretch * min(BACKOFF_SECONDS_MAX, c.task.backoff_seconds * 2.0 ** min(c.task.failures, 30))


def _delay(c: Case, otherwise: float) -> float:
    """Return the delay that the task has asked for, or else `otherwise`.

    A requested delay gets no jitter, because it may be a server's Retry-After.
    """
    requested = c.event.retry_seconds if isinstance(c.event, Result) else None
    return otherwise if requested is None else min(requested, RETRY_SECONDS_MAX)


def refuse(c: Case) -> Transition:
    return Transition(refusal="this attempt is over")


def ignore(_: Case) -> Transition:
    return Transition()


def refuse_second(c: Case) -> Transition:
    """Refuse a worker because another one already has the task."""
    return Transition(refusal="another worker has it")


def reserve(c: Case) -> Transition:
    """Give the task to the worker in advance, to be started when it has a slot."""
    state = None if is_claimed(c) else State.RUNNING
    return Transition(state=state, grant=isinstance(c.event, TaskClaim), reserves=True)


def defer(c: Case) -> Transition:
    """Put off the answer to a claim until the worker has a free slot. For a `Held`, nothing happens."""
    return Transition(defers=isinstance(c.event, TaskClaim))


def note_start(_: Case) -> Transition:
    """Record that a reserved task has got its slot."""
    return Transition(state=State.RUNNING)


def grant(c: Case) -> Transition:
    """Give the task to the worker, and confirm that if the event is a claim."""
    return Transition(state=None if is_claimed(c) else State.RUNNING, grant=isinstance(c.event, TaskClaim))


def succeed(c: Case) -> Transition:
    return Transition(state=State.SUCCEEDED)


def postpone(c: Case) -> Transition:
    """Let the task wait for its requested delay or its base backoff, without using up a retry."""
    assert c.task is not None
    return Transition(reason=_error(c), state=State.WAITING, delay_seconds=_delay(c, c.task.backoff_seconds))


def separate(c: Case) -> Transition:
    """Let the task run again in a smaller group, without using up a retry.

    There is no delay, so it keeps its place in line, and newer tasks make way for it.
    """
    assert c.task is not None
    sharing = describe_sharing(concurrency_after(1, c.task.concurrency))
    reason = f"runs again {sharing} and uses up no retry, since another task may have caused this: {_error(c)}"
    return Transition(reason=reason, state=State.WAITING)


def retry(c: Case) -> Transition:
    return Transition(reason=_error(c), state=State.WAITING, delay_seconds=_delay(c, _backoff(c)), counts=True)


def retry_at_once(c: Case) -> Transition:
    return Transition(reason=_error(c), state=State.WAITING, counts=True)


def fail(c: Case) -> Transition:
    return Transition(reason=_error(c), state=State.FAILED, counts=True)


def give_back(c: Case) -> Transition:
    """Return the task to the waiting ones at once, without using up a retry."""
    return Transition(reason=c.event.reason if isinstance(c.event, Release) else "", state=State.WAITING)


def offer_later(c: Case) -> Transition:
    reason = c.event.reason if isinstance(c.event, Undelivered) else ""
    return Transition(reason=reason, state=State.WAITING, delay_seconds=UNDELIVERED_SECONDS)


def cancel(c: Case) -> Transition:
    by = c.event.by if isinstance(c.event, Cancelled) else ""
    return Transition(reason=f"cancelled by {by}", state=State.CANCELLED, stop="it is cancelled")


def expire(c: Case) -> Transition:
    return Transition(state=State.EXPIRED, stop="its deadline has passed")


@dataclass(frozen=True, slots=True)
class TaskRule:
    """One row of the table: for an event of a type in `on` that meets all of `when`, do `then`.

    `why` is the reason in the history, unless the action gives its own.
    """

    number: int
    on: tuple[type, ...]
    when: tuple[Callable[[Case], bool], ...]
    then: Callable[[Case], Transition]
    why: str


# fmt: off
RULES = (
    TaskRule(10, (TaskClaim, Held, Result, Release, Undelivered), (is_over,), refuse, "only the newest attempt counts"),
    TaskRule(20, (TaskClaim, Held, Result, Release), (is_of_another,), refuse_second, "one worker has it"),
    TaskRule(24, (TaskClaim, Held), (asks_to_reserve,), reserve, "a worker reserved it for its next free slot"),
    TaskRule(26, (TaskClaim, Held), (has_no_slot,), defer, "a worker starts one task per slot"),
    TaskRule(28, (TaskClaim, Held), (is_reserved,), note_start, "its worker has a slot for it"),
    TaskRule(30, (TaskClaim, Held), (), grant, "a worker runs it"),
    TaskRule(40, (Result,), (succeeded,), succeed, "it is done"),
    TaskRule(45, (Result,), (forbids_retry,), fail, "no retry can help"),
    TaskRule(50, (Result,), (asks_for_time,), postpone, "the task asked for another try later"),
    TaskRule(SEPARATION_RULE, (Result,), (is_shared_failure, may_run_again), separate, "another task may be the cause"),
    TaskRule(FREE_LOSS_RULE, (LeaseEnded,), (is_idempotent,), give_back, "its worker was lost; it is safe to repeat"),
    TaskRule(55, (LeaseEnded,), (is_reserved,), give_back, "its worker was lost before it started"),
    TaskRule(FIRST_LOSS_RULE, (LeaseEnded,), (has_retries, is_first_loss), retry_at_once, "probably not its fault"),
    TaskRule(60, (Result, LeaseEnded), (has_retries,), retry, "it is tried again"),
    TaskRule(70, (Result, LeaseEnded), (), fail, "no try is left"),
    TaskRule(75, (Release,), (was_cut_short,), fail, "no try is left"),
    TaskRule(80, (Release,), (), give_back, "its worker gave it back"),
    TaskRule(85, (Undelivered,), (is_claimed,), ignore, "a worker has claimed it all the same"),
    TaskRule(86, (Undelivered,), (), offer_later, "the offer reached no worker"),
    TaskRule(90, (NotClaimed,), (), give_back, "no worker took the offer, which may be lost"),
    TaskRule(95, (NoSlot,), (), give_back, "the worker that claimed it has no free slot"),
    TaskRule(100, (Cancelled,), (), cancel, "it was cancelled"),
    TaskRule(110, (TimeOver,), (), expire, "its deadline has passed"),
)


def decide(case: Case) -> Transition:
    """Return the transition of the first row that matches the case, with that row's number and reason."""
    for rule in RULES:
        if isinstance(case.event, rule.on) and all(condition(case) for condition in rule.when):
            transition = rule.then(case)
            return replace(transition, rule=rule.number, reason=transition.reason or rule.why)
    raise AssertionError("every event has a row without conditions")
