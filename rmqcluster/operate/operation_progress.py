"""Requests one operation and follows it to its end: the record in Redis is lock and request, an event is the answer.

The subject's supervisor or the lease holder carries it out; this module only writes and reads.
"""

import getpass
import os
import socket
import time
from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import partial

from rmqcluster.base.commands import STATUS, from_member
from rmqcluster.base.retry import Retry, changes
from rmqcluster.base.text import Say
from rmqcluster.cluster.control.request import SENTENCE_CHARACTERS, OperationRequest, executor_in_words, submit
from rmqcluster.cluster.core.actions import StartOver
from rmqcluster.cluster.core.operations import Operation, deadline_seconds, executor_of
from rmqcluster.cluster.core.records import Event
from rmqcluster.cluster.status.format import shown
from rmqcluster.cluster.store.redis_store import RedisStore
from rmqcluster.errors import ExitCode, StoreUnavailable
from rmqcluster.operate.session import Session

POLL_SECONDS = 1.0
LAST_WORD_SECONDS = 0.2
SOON_SECONDS = 1.0  # a record that goes so shortly before its deadline has reached it
TELLING_SECONDS = 2.0  # beyond one heartbeat: within that an end is reported, and a lost record written down again
ENDS = ("failed", "refused")
DROPPED = StartOver.__name__  # Redis went back: its executor writes it down again, else it has ended


@dataclass(frozen=True, slots=True)
class OperationOutcome:
    """How it ended. `word` is done, failed, refused, asked (not waited for) or unknown."""

    operation: str | None
    wanted: OperationRequest
    by: str
    word: str
    text: str
    exit_code: ExitCode
    interrupted: bool = False  # the operator stopped waiting
    code: str = ""

    def as_json(self) -> dict[str, object]:
        document = self.wanted.as_json(self.operation, self.by, self.word, self.text)
        return {**document, "code": self.code} if self.code else document


def operator() -> str:
    """Who requests it, as text. The process id makes it unique: two commands of one user are two requesters."""
    try:
        user = getpass.getuser()
    except (KeyError, OSError):
        user = f"uid {os.getuid()}"
    return f"operator {user}@{socket.gethostname()} pid {os.getpid()}"


def ask(session: Session, wanted: OperationRequest, *, follow: bool, say: Callable[[str], None]) -> OperationOutcome:
    """Write the record and wait for its end, at most until its deadline.

    Raises Busy when another operation is under way, StoreUnavailable when Redis is silent until the deadline.
    """
    store, by = session.store, operator()
    seconds = deadline_seconds(wanted.kind, session.settings.policy)
    last = store.recent_events(1)
    try:
        drawn = submit(store, wanted, by, seconds)
    except KeyboardInterrupt:
        text = f"no longer waiting for Redis, but {wanted.words} may have been requested. See: {STATUS}"
        return OperationOutcome(None, wanted, by, "unknown", text, ExitCode.UNAVAILABLE, interrupted=True)
    try:
        if not follow:
            return OperationOutcome(drawn, wanted, by, "asked", f"{wanted.words} was requested", ExitCode.OK)
        say(f"requested {wanted.words}{_carried_out_by(store, wanted)}, within {seconds:.0f} s")
        return _Following(session, wanted, by, drawn, seconds, say).to_the_end(last[-1].id if last else "0-0")
    except KeyboardInterrupt:
        text = f"no longer waiting, but {wanted.words} continues. See: {STATUS}"
        return OperationOutcome(drawn, wanted, by, "unknown", text, ExitCode.UNAVAILABLE, interrupted=True)


def _carried_out_by(store: RedisStore, wanted: OperationRequest) -> str:
    """Name the executor. From here on the operation does not depend on this command's connection to Redis."""
    try:
        return f"; {executor_in_words(store.snapshot(), wanted)} carries it out"
    except StoreUnavailable:
        return ""


class _Following:
    """One wait for one end."""

    def __init__(
        self,
        session: Session,
        wanted: OperationRequest,
        by: str,
        drawn: str,
        seconds: float,
        say: Callable[[str], None],
    ) -> None:
        self._store, self._patience = session.store, session.settings.policy.heartbeat_seconds + TELLING_SECONDS
        self._wanted, self._by, self._id, self._seconds, self._say = wanted, by, drawn, seconds, say
        self._started_at = time.monotonic()
        self._begun_by = ""
        self._end: Event | None = None
        self._gone_at: float | None = None
        self._bear = changes(lambda words: say(f"{shown(words)}; the operation continues, and so does the wait"))

    def to_the_end(self, last_id: str) -> OperationOutcome:
        while True:  # Redis may be silent for a while: the operation does not depend on it
            hearing = Retry(self._seconds - self._elapsed, POLL_SECONDS, (StoreUnavailable,))
            events, present = hearing.call(partial(self._poll, last_id), lambda error: self._bear(str(error)))
            last_id = events[-1].id if events else last_id
            found = self._hear(events) or self._judge(present)
            if found is not None:
                return found if self._end is None else self._last_word(last_id, found)

    def _poll(self, last_id: str) -> tuple[list[Event], Operation | None]:
        return self._store.wait_for_event(last_id, POLL_SECONDS), self._store.read_operation()

    def _hear(self, events: list[Event]) -> OperationOutcome | None:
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

    def _last_word(self, last_id: str, found: OperationOutcome) -> OperationOutcome:
        """A failed attempt and the one that ended the operation may be close together."""
        try:
            return self._hear(self._store.wait_for_event(last_id, LAST_WORD_SECONDS)) or found
        except StoreUnavailable:
            return found

    def _judge(self, present: Operation | None) -> OperationOutcome | None:
        """The record is deleted as its end is reported, so a failure reported while it exists will be retried."""
        if present is not None and present.id == self._id:
            self._gone_at = self._end = None
            return self._overdue() if self._elapsed > self._seconds + self._patience else None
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
        if self._begun_by:
            text = f"{self._begun_by} began it but did not end it in time. See: {STATUS}"
            return self._outcome("unknown", text, ExitCode.UNAVAILABLE)
        view = self._store.snapshot()
        executor = executor_of(self._wanted.kind, self._wanted.subject)
        there = executor in view.announcements if executor else view.lease is not None
        who = executor_in_words(view, self._wanted)
        text = f"it was not begun within {self._seconds:.0f} s: {who} should have"
        code = ExitCode.TRY_AGAIN if there else ExitCode.UNREACHABLE
        return self._outcome("failed", text if there else f"{text}, and is not heard", code)

    def _outcome(self, word: str, text: str, code: ExitCode) -> OperationOutcome:
        return OperationOutcome(self._id, self._wanted, self._by, word, text, code)

    @property
    def _elapsed(self) -> float:
        return time.monotonic() - self._started_at


def escaping(progress: Say) -> Say:
    """For progress that may quote what came from Redis."""
    return lambda line: progress(from_member(shown(line, SENTENCE_CHARACTERS)))
