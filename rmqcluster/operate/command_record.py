"""The record of an operation that the command itself carries out. It renews the record while it lives."""

import uuid
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from rmqcluster.base.retry import Retry
from rmqcluster.cluster.control import guards
from rmqcluster.cluster.control.request import ID_DIGITS, JUST_NOW
from rmqcluster.cluster.core.actions import EndOperation, RenewOperation, StartOperation
from rmqcluster.cluster.core.model import StoreView
from rmqcluster.cluster.core.operations import KINDS, By, Operation, OperationKind
from rmqcluster.cluster.core.queues.helpers import PASSING_NOTES
from rmqcluster.cluster.core.remarks import Code
from rmqcluster.cluster.store.redis_store import RedisStore
from rmqcluster.deploy.rollout.background import repeating
from rmqcluster.errors import Busy, OperationRefused, RmqclusterError, StoreUnavailable

SECONDS = KINDS[OperationKind.CONVERT].seconds
RENEW_SECONDS = 1.0
SILENT_SECONDS = 5.0  # without a renewal: its command is taken for dead
WAIT_SECONDS = 30.0  # for an operation that the monitor has begun, often because a conversion has just ended
INSPECTION_SECONDS = 15.0


def is_taken_over(view: StoreView) -> bool:
    """Is a member finishing the operation of a command that has died?"""
    operation = view.operation
    if operation is None or KINDS[operation.kind].by is not By.COMMAND:
        return False
    return operation.by in view.announcements and view.operation_left_seconds >= SECONDS - SILENT_SECONDS


class CommandRecord:
    def __init__(self, store: RedisStore, kind: OperationKind, by: str, why: str) -> None:
        self._store, self.id = store, uuid.uuid4().hex[:ID_DIGITS]
        self._start = StartOperation(kind, "", SECONDS, by, why=why, id=self.id)
        self._operation = Operation(self.id, kind, "", "", by, 0, 0.0, SECONDS)

    @contextmanager
    def held(self) -> Iterator[None]:
        """Begins it, and ends it if the block fails. Raises Busy."""
        self.begin()
        try:
            with repeating(RENEW_SECONDS, self.renew):
                yield
        except RmqclusterError as error:
            self.end("refused" if isinstance(error, OperationRefused) else "failed", str(error))
            raise
        except (KeyboardInterrupt, SystemExit):
            self.end("failed", "its command was interrupted", Code.INTERRUPTED)
            raise

    def begin(self) -> None:
        """Raises Busy. The record of a command that has died is ended first."""
        first = self._store.snapshot().operation

        def obstacle() -> str | None:
            view = self._store.snapshot()
            if (other := view.operation) is not None and other.id != self.id and KINDS[other.kind].by is By.COMMAND:
                if view.operation_left_seconds < SECONDS - SILENT_SECONDS:
                    text = "its command has died; another one continues"
                    self._store.apply(EndOperation(other, "failed", text, code=Code.INTERRUPTED))
                elif other != first and not is_taken_over(view):  # it was renewed
                    raise Busy(guards.busy(view))
            return None if self._store.apply(self._start) else guards.busy(view) or JUST_NOW

        if words := Retry(WAIT_SECONDS, 0.2).until_gone(obstacle):
            raise Busy(words)

    def renew(self) -> None:
        """Writes it again if Redis has lost it. The command continues without Redis: its journal is in the brokers."""
        with suppress(StoreUnavailable):
            if not self._store.apply(RenewOperation(self._operation, SECONDS)):
                self._store.apply(self._start)

    def end(self, outcome: str, text: str, code: str = "") -> None:
        with suppress(StoreUnavailable):  # it expires
            self._store.apply(EndOperation(self._operation, outcome, text, code=code))

    def await_inspection(self) -> None:
        """Until `status` shows the queues without what the conversion did to them meanwhile, if that is soon."""

        def is_inspected() -> bool:
            view = self._store.snapshot()
            monitor = view.announcements.get(view.lease.node) if view.lease else None
            return monitor is None or not any(note.kind in PASSING_NOTES for note in monitor.notes)

        with suppress(StoreUnavailable):
            Retry(INSPECTION_SECONDS, 0.1).until(is_inspected)
