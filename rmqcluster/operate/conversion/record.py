"""The operation record of a conversion. The command itself carries it out, and renews the record while it lives."""

import uuid
from contextlib import suppress

from rmqcluster.control import guards
from rmqcluster.control.request import ID_DIGITS, JUST_NOW
from rmqcluster.core.actions import EndOperation, RenewOperation, StartOperation
from rmqcluster.core.operations import KINDS, Operation, OperationKind
from rmqcluster.core.queues.helpers import PASSING_NOTES
from rmqcluster.errors import Busy, StoreUnavailable
from rmqcluster.retry import Retry
from rmqcluster.store.redis_store import RedisStore

SECONDS = KINDS[OperationKind.CONVERT].seconds
RENEW_SECONDS = 1.0
SILENT_SECONDS = 5.0  # without a renewal: its command is taken for dead
WAIT_SECONDS = 30.0  # for an operation that the monitor has begun, often because a conversion has just ended
INSPECTION_SECONDS = 15.0


class ConversionRecord:
    def __init__(self, store: RedisStore, by: str, why: str) -> None:
        self._store, self.id = store, uuid.uuid4().hex[:ID_DIGITS]
        self._start = StartOperation(OperationKind.CONVERT, "", SECONDS, by, why=why, id=self.id)
        self._operation = Operation(self.id, OperationKind.CONVERT, "", "", by, 0, 0.0, SECONDS)

    def begin(self) -> None:
        """Raises Busy. The record of a conversion whose command has died is ended first."""
        first = self._store.snapshot().operation

        def obstacle() -> str | None:
            view = self._store.snapshot()
            if (other := view.operation) is not None and other.id != self.id and other.kind is OperationKind.CONVERT:
                if view.operation_left_seconds < SECONDS - SILENT_SECONDS:
                    self._store.apply(EndOperation(other, "failed", "its command has died; another one continues"))
                elif other != first:  # it was renewed
                    raise Busy(guards.busy(view))
            return None if self._store.apply(self._start) else guards.busy(view) or JUST_NOW

        if words := Retry(WAIT_SECONDS, 0.2).until_gone(obstacle):
            raise Busy(words)

    def renew(self) -> None:
        """Writes it again if Redis has lost it. A conversion continues without Redis: its journal is in the brokers."""
        with suppress(StoreUnavailable):
            if not self._store.apply(RenewOperation(self._operation, SECONDS)):
                self._store.apply(self._start)

    def end(self, outcome: str, text: str) -> None:
        with suppress(StoreUnavailable):  # it expires
            self._store.apply(EndOperation(self._operation, outcome, text))

    def await_inspection(self) -> None:
        """Until `status` shows the queues without what the conversion did to them meanwhile, if that is soon."""

        def is_inspected() -> bool:
            view = self._store.snapshot()
            monitor = view.announcements.get(view.lease.node) if view.lease else None
            return monitor is None or not any(note.kind in PASSING_NOTES for note in monitor.notes)

        with suppress(StoreUnavailable):
            Retry(INSPECTION_SECONDS, 0.1).until(is_inspected)
