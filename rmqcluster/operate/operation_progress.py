"""Requests one operation, such as a drain, and follows it to its end.

The request is the operation record in Redis, which also locks out other operations. The *executor*, which is the
affected member's supervisor or the lease holder, does the work and answers with events in the history. This module only
writes the record and reads those events.
"""

import math
import os
import time
from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import partial

from rmqcluster.access.session import Session
from rmqcluster.base.commands import STATUS, from_member
from rmqcluster.base.retry import Retry, changes
from rmqcluster.base.text import Say
from rmqcluster.cluster.control.progress_watch import ProgressWatch, announced_progress
from rmqcluster.cluster.control.request import (
    SENTENCE_CHARACTERS,
    OperationRequest,
    after_upkeep,
    executor_in_words,
    submit,
)
from rmqcluster.cluster.core.actions import StartOver
from rmqcluster.cluster.core.operations import Operation, deadline_seconds, executor_of
from rmqcluster.cluster.core.records import Event
from rmqcluster.cluster.status.format import shown
from rmqcluster.cluster.store.redis_store import RedisStore
from rmqcluster.errors import ExitCode, StoreUnavailable
from rmqcluster.operate.operator_name import operator_name

POLL_SECONDS = 1.0
LAST_WORD_SECONDS = 0.2  # how long to wait for one more event after a failure
SOON_SECONDS = 1.0  # a record that vanishes this shortly before its deadline is taken to have expired
# Within one heartbeat plus this time, an executor reports an end, or restores a record that Redis has lost.
TELLING_SECONDS = 2.0
ENDS = ("failed", "refused")  # kinds of event that end an operation, if its record is gone too
# The kind of event for a record that was dropped because Redis went back to an older copy. Unless the executor
# restores the record, the operation has ended.
DROPPED = StartOver.__name__


@dataclass(frozen=True, slots=True)
class OperationOutcome:
    """The result of a requested operation. `word` is done, failed, refused, asked (not waited for) or unknown."""

    operation: str | None  # its id; None if the command was interrupted while requesting it
    wanted: OperationRequest
    by: str
    word: str
    text: str
    exit_code: ExitCode
    interrupted: bool = False  # the operator stopped waiting
    code: str = ""  # the executor's reason, as a `Code` for programs to match

    def as_json(self) -> dict[str, object]:
        document = self.wanted.as_json(self.operation, self.by, self.word, self.text)
        return {**document, "code": self.code} if self.code else document


def operator() -> str:
    """Describe who runs this command, for the history. The process id tells two commands of one user apart."""
    return f"operator {operator_name()} pid {os.getpid()}"


def ask(
    session: Session, wanted: OperationRequest, *, follow: bool, say: Callable[[str], None], ends_at: float = math.inf
) -> OperationOutcome:
    """Request the operation and, with `follow`, wait for as long as its record exists. `say` gets the progress.

    Members move the record's deadline while the work advances. `ends_at` is the monotonic time after which the wait
    no longer follows it beyond the first deadline.

    Ctrl-C gives an unknown outcome, and does not stop the operation. Raises Busy if another operation is under way, and
    StoreUnavailable if Redis is silent until the deadline.
    """
    store = session.store
    by = operator()
    seconds = deadline_seconds(wanted.kind, session.settings.policy)
    latest_events = store.recent_events(1)
    try:
        operation_id = submit(store, wanted, by, seconds)
    except KeyboardInterrupt:
        text = f"no longer waiting for Redis, but {wanted.words} may have been requested. See: {STATUS}"
        return OperationOutcome(None, wanted, by, "unknown", text, ExitCode.UNAVAILABLE, interrupted=True)
    try:
        if not follow:
            return OperationOutcome(operation_id, wanted, by, "asked", f"{wanted.words} was requested", ExitCode.OK)
        say(f"requested {wanted.words}{_carried_out_by(store, wanted)}")
        return _Following(session, wanted, by, operation_id, seconds, say).to_the_end(
            latest_events[-1].id if latest_events else "0-0", ends_at
        )
    except KeyboardInterrupt:
        text = f"no longer waiting, but {wanted.words} continues. See: {STATUS}"
        return OperationOutcome(operation_id, wanted, by, "unknown", text, ExitCode.UNAVAILABLE, interrupted=True)


def ask_after_upkeep(session: Session, wanted: OperationRequest, *, follow: bool, say: Say) -> OperationOutcome:
    """Do what `ask` does, but wait for the monitor's upkeep if that is in the way."""
    return after_upkeep(session.store, partial(ask, session, wanted, follow=follow, say=say), say)


def _carried_out_by(store: RedisStore, wanted: OperationRequest) -> str:
    """Return a clause that names the executor, or "" if Redis cannot be read, which no longer stops the operation."""
    try:
        return f"; {executor_in_words(store.snapshot(), wanted)} carries it out"
    except StoreUnavailable:
        return ""


class _Following:
    """Waits for the end of one operation, by reading its events and watching its record."""

    def __init__(
        self,
        session: Session,
        wanted: OperationRequest,
        by: str,
        operation_id: str,
        seconds: float,
        say: Callable[[str], None],
    ) -> None:
        self._store = session.store
        self._patience = session.settings.policy.heartbeat_seconds + TELLING_SECONDS
        self._wanted = wanted
        self._by = by
        self._id = operation_id
        self._seconds = seconds
        self._say = say
        self._watch = ProgressWatch(say)
        self._started_at = time.monotonic()
        self._begun_by = ""  # the executor, once it has reported anything
        self._end: Event | None = None  # the latest event, if it may have ended the operation
        self._gone_at: float | None = None  # since when the record has been missing
        self._report_outage = changes(lambda text: say(f"{shown(text)}; the operation continues, and so does the wait"))

    def to_the_end(self, last_id: str, ends_at: float = math.inf) -> OperationOutcome:
        """Follow the events after `last_id` until the operation has an outcome."""
        gives_up_at = max(ends_at, self._started_at + self._seconds + self._patience)
        while True:  # Redis may be silent for a while: the operation does not depend on it
            retry = Retry(self._seconds - self._elapsed, POLL_SECONDS, (StoreUnavailable,))
            events, record = retry.call(partial(self._poll, last_id), lambda error: self._report_outage(str(error)))
            last_id = events[-1].id if events else last_id
            outcome = self._read_events(events) or self._judge_record(record)
            if outcome is not None:
                return outcome if self._end is None else self._await_final_event(last_id, outcome)
            if time.monotonic() > gives_up_at:
                text = f"the timeout has passed, but {self._wanted.words} continues. See: {STATUS}"
                return self._outcome("unknown", text, ExitCode.UNAVAILABLE)

    def _poll(self, last_id: str) -> tuple[list[Event], Operation | None]:
        """Wait a moment for events, show the progress of copies and boots, and return the events and the record."""
        events = self._store.wait_for_event(last_id, POLL_SECONDS)
        view = self._store.snapshot()
        self._watch.follow(announced_progress(view))
        if view.operation is not None and view.operation.id == self._id:  # each renewal moves the deadline
            self._seconds = max(self._seconds, math.floor(self._elapsed + view.operation_left_seconds))
        return events, view.operation

    def _read_events(self, events: list[Event]) -> OperationOutcome | None:
        """Show the executor's events about this operation, and return an outcome if one says done or unknown."""
        for event in events:
            if event.operation != self._id or event.actor == self._by:
                continue
            if event.kind == "done":
                return replace(self._outcome("done", event.text, ExitCode.OK), code=event.code)
            if event.kind == "unknown":
                return self._outcome("unknown", event.text, ExitCode.UNAVAILABLE)
            self._begun_by = event.actor
            self._end = event if event.kind in (*ENDS, DROPPED) else None
            self._say(f"{shown(event.actor, 120)} {shown(event.kind, 60)}: {shown(event.text, 1000)}")
        return None

    def _await_final_event(self, last_id: str, outcome: OperationOutcome) -> OperationOutcome:
        """Wait a moment for a later outcome than this one: a success may follow closely on a failed attempt."""
        try:
            return self._read_events(self._store.wait_for_event(last_id, LAST_WORD_SECONDS)) or outcome
        except StoreUnavailable:
            return outcome

    def _judge_record(self, record: Operation | None) -> OperationOutcome | None:
        """Derive an outcome from the record that Redis has now, or return None to keep waiting.

        An executor deletes the record as it reports the end. So a failure that is reported while the record exists is
        only that of one attempt, and will be retried.
        """
        if record is not None and record.id == self._id:
            self._gone_at = self._end = None
            return None
        if self._end is not None and self._end.kind in ENDS:
            return replace(self._outcome(self._end.kind, self._end.text, ExitCode.DEGRADED), code=self._end.code)
        if self._elapsed >= self._seconds - SOON_SECONDS:
            return self._overdue()
        self._gone_at = time.monotonic() if self._gone_at is None else self._gone_at
        if time.monotonic() - self._gone_at < self._patience:
            return None
        if self._end is not None:
            return self._outcome("refused", self._end.text, ExitCode.DEGRADED)
        text = f"its record is gone from Redis and no outcome was reported. See: {STATUS}"
        return self._outcome("unknown", text, ExitCode.UNAVAILABLE)

    def _overdue(self) -> OperationOutcome:
        """Return the outcome at the deadline: unknown if an executor has begun, and otherwise failed."""
        if self._begun_by:
            text = f"{self._begun_by} began it but did not end it in time. See: {STATUS}"
            return self._outcome("unknown", text, ExitCode.UNAVAILABLE)
        view = self._store.snapshot()
        executor = executor_of(self._wanted.kind, self._wanted.subject)
        is_executor_alive = executor in view.announcements if executor else view.lease is not None
        executor_name = executor_in_words(view, self._wanted)
        text = f"it was not begun within {self._seconds:.0f} s: {executor_name} should have"
        exit_code = ExitCode.TRY_AGAIN if is_executor_alive else ExitCode.UNREACHABLE
        return self._outcome("failed", text if is_executor_alive else f"{text}, and is not heard", exit_code)

    def _outcome(self, word: str, text: str, exit_code: ExitCode) -> OperationOutcome:
        return OperationOutcome(self._id, self._wanted, self._by, word, text, exit_code)

    @property
    def _elapsed(self) -> float:
        return time.monotonic() - self._started_at


def escaping(progress: Say) -> Say:
    """Wrap `progress` for lines that may quote Redis: they are made safe to print, and their commands fit to paste."""
    return lambda line: progress(from_member(shown(line, SENTENCE_CHARACTERS)))
