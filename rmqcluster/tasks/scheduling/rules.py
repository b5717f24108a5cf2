"""What becomes of a task: one table, the first row that matches decides. Pure.

Only the leader of the schedulers follows it. Each change is recorded with the number of its row and the reason.
"""

import zlib
from collections.abc import Callable
from dataclasses import dataclass, replace

from rmqcluster.tasks.losses import FIRST_LOSS_RULE, FREE_LOSS_RULE
from rmqcluster.tasks.model import State, Task
from rmqcluster.tasks.protocol.messages import RETRY_SECONDS_MAX, Release, Result, TaskClaim, Ticket
from rmqcluster.tasks.separation import SEPARATION_RULE, concurrency_after, describe_sharing

POSTPONED_MAX = 100
BACKOFF_SECONDS_MAX = 3600.0
JITTER = 0.25  # the share by which a backoff may be longer
UNDELIVERED_SECONDS = 5.0  # before an offer that the brokers gave back is made again


@dataclass(frozen=True, slots=True)
class Held:
    """A worker reports that it has it."""

    worker: str
    ticket: Ticket
    reserves: bool = False  # as of a claim


@dataclass(frozen=True, slots=True)
class LeaseEnded:
    """Its worker has not been heard of for too long; or, for an idempotent task, has closed its connection."""


@dataclass(frozen=True, slots=True)
class NotClaimed:
    """No worker has taken it for long, though they take others."""


@dataclass(frozen=True, slots=True)
class NoSlot:
    """The worker that claims it has had no free slot for too long."""


@dataclass(frozen=True, slots=True)
class TimeOver:
    """Its deadline has passed."""


@dataclass(frozen=True, slots=True)
class Cancelled:
    by: str


@dataclass(frozen=True, slots=True)
class Undelivered:
    """The brokers could not bring the offer to a worker, or gave it up."""

    ticket: Ticket
    reason: str


Word = TaskClaim | Held | Result | Release  # of a worker
Event = Word | Undelivered | LeaseEnded | NotClaimed | NoSlot | TimeOver | Cancelled


@dataclass(frozen=True, slots=True)
class Case:
    """Something has happened to a task; `account` is whose message says so."""

    task: Task | None  # None: it is neither waiting nor offered
    event: Event
    account: str = ""
    has_free_slot: bool = True  # the worker that speaks, by the tasks that it may have started


@dataclass(frozen=True, slots=True)
class Transition:
    """`state` None: nothing changes."""

    rule: int = 0
    reason: str = ""
    state: State | None = None
    delay_seconds: float = 0.0  # until it may be offered again
    counts: bool = False  # as one of its tries
    grant: bool = False  # the worker that claims it may start
    reserves: bool = False  # but only after it has announced that
    defers: bool = False  # the claim is decided again when its worker has a free slot
    refusal: str = ""  # why the worker that reports it may not have it
    stop: str = ""  # why the worker that has it must end it


def is_over(c: Case) -> bool:
    """The attempt that is reported is not the present one."""
    about = c.event.ticket if isinstance(c.event, Word | Undelivered) else None
    return c.task is None or c.task.ticket != about or not c.task.is_offered


def is_of_another(c: Case) -> bool:
    """Another worker has claimed it. The broker has checked the account, so no other one can speak for a worker."""
    assert c.task is not None
    if not isinstance(c.event, Word) or not c.task.worker:
        return False
    return (c.task.worker, c.task.account) != (c.event.worker, c.account)


def is_claimed(c: Case) -> bool:
    return c.task is not None and bool(c.task.worker)


def asks_to_reserve(c: Case) -> bool:
    """Never a last try: if an announcement is lost, the task runs again."""
    assert c.task is not None
    return isinstance(c.event, TaskClaim | Held) and c.event.reserves and (c.task.has_retries or is_claimed(c))


def is_reserved(c: Case) -> bool:
    return c.task is not None and c.task.is_reserved


def is_idempotent(c: Case) -> bool:
    return c.task is not None and c.task.is_idempotent


def is_first_loss(c: Case) -> bool:
    return c.task is not None and not c.task.losses


def has_no_slot(c: Case) -> bool:
    return c.task is not None and not c.task.takes_slot and not c.has_free_slot


def succeeded(c: Case) -> bool:
    return isinstance(c.event, Result) and not c.event.error


def forbids_retry(c: Case) -> bool:
    return isinstance(c.event, Result) and c.event.is_final


def asks_for_time(c: Case) -> bool:
    return isinstance(c.event, Result) and c.event.again and c.task is not None and c.task.postponed < POSTPONED_MAX


def is_shared_failure(c: Case) -> bool:
    """Workers of earlier releases do not say so, but a signal always ends the whole process."""
    if not isinstance(c.event, Result) or c.task is None or c.task.concurrency == 1:
        return False
    return c.event.exit_code < 0 if c.event.is_shared_failure is None else c.event.is_shared_failure


def may_run_again(c: Case) -> bool:
    return c.task is not None and c.task.retries > 0


def was_cut_short(c: Case) -> bool:
    """It may run once, and has done so in part."""
    return isinstance(c.event, Release) and c.event.started and c.task is not None and c.task.retries == 0


def has_retries(c: Case) -> bool:
    return c.task is not None and c.task.has_retries


def _error(c: Case) -> str:
    if isinstance(c.event, Release):
        return f"it was ended before it was done, and may run only once: {c.event.reason}"
    return c.event.error if isinstance(c.event, Result) else "its worker was lost, and the outcome is unknown"


def _backoff(c: Case) -> float:
    """Tasks that failed together do not come back together. The token is random, so the table stays pure."""
    assert c.task is not None
    stretch = 1 + JITTER * zlib.crc32(c.task.token.encode()) / 2**32
    return stretch * min(BACKOFF_SECONDS_MAX, c.task.backoff_seconds * 2.0 ** min(c.task.failures, 30))


def _delay(c: Case, otherwise: float) -> float:
    """A delay that the task has named is kept exactly: it may be a server's Retry-After."""
    asked = c.event.retry_seconds if isinstance(c.event, Result) else None
    return otherwise if asked is None else min(asked, RETRY_SECONDS_MAX)


def refuse(c: Case) -> Transition:
    return Transition(refusal="this attempt is over")


def ignore(_: Case) -> Transition:
    return Transition()


def refuse_second(c: Case) -> Transition:
    return Transition(refusal="another worker has it")


def reserve(c: Case) -> Transition:
    state = None if is_claimed(c) else State.RUNNING
    return Transition(state=state, grant=isinstance(c.event, TaskClaim), reserves=True)


def defer(c: Case) -> Transition:
    return Transition(defers=isinstance(c.event, TaskClaim))


def note_start(_: Case) -> Transition:
    return Transition(state=State.RUNNING)


def grant(c: Case) -> Transition:
    return Transition(state=None if is_claimed(c) else State.RUNNING, grant=isinstance(c.event, TaskClaim))


def succeed(c: Case) -> Transition:
    return Transition(state=State.SUCCEEDED)


def postpone(c: Case) -> Transition:
    assert c.task is not None
    return Transition(reason=_error(c), state=State.WAITING, delay_seconds=_delay(c, c.task.backoff_seconds))


def separate(c: Case) -> Transition:
    """Without a delay it keeps its place in line, so new tasks make way for it."""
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
    """Of the first row that matches."""
    for rule in RULES:
        if isinstance(case.event, rule.on) and all(condition(case) for condition in rule.when):
            found = rule.then(case)
            return replace(found, rule=rule.number, reason=found.reason or rule.why)
    raise AssertionError("every event has a row without conditions")
