"""Keeps the operation record in Redis for a command that does the work itself, such as `convert`.

The record locks out all other operations. The command renews it every second, so that others can tell when the command
has died. If the operation is a conversion, a member may then take it over.
"""

import uuid
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from rmqcluster.base.retry import Retry, changes
from rmqcluster.base.text import Say
from rmqcluster.cluster.control import guards
from rmqcluster.cluster.control.request import ID_DIGITS, JUST_NOW, UPKEEP_SECONDS, waiting_line
from rmqcluster.cluster.core.actions import EndOperation, RenewOperation, StartOperation
from rmqcluster.cluster.core.model import StoreView
from rmqcluster.cluster.core.operations import KINDS, By, Operation, OperationKind
from rmqcluster.cluster.core.queues.helpers import PASSING_NOTES
from rmqcluster.cluster.core.remarks import Code
from rmqcluster.cluster.store.redis_store import RedisStore
from rmqcluster.deploy.rollout.background import repeating
from rmqcluster.errors import Busy, OperationRefused, RmqclusterError, StoreUnavailable

SECONDS = KINDS[OperationKind.CONVERT].seconds  # the record's time to live, which each renewal restores
RENEW_SECONDS = 1.0
SILENT_SECONDS = 5.0  # after this long without a renewal, a record's command is taken for dead
# How long to wait for another operation. The lease holder often begins one right after a conversion has ended.
WAIT_SECONDS = UPKEEP_SECONDS
INSPECTION_SECONDS = 15.0


def is_taken_over(view: StoreView) -> bool:
    """Tell whether a member is finishing the operation of a command that has died."""
    operation = view.operation
    if operation is None or KINDS[operation.kind].by is not By.COMMAND:
        return False
    return operation.by in view.announcements and view.operation_left_seconds >= SECONDS - SILENT_SECONDS


class CommandRecord:
    """The record of one operation. `by` names who carries it out, and `why` is its description.

    `say` is told which operation `begin` waits for.
    """

    def __init__(self, store: RedisStore, kind: OperationKind, by: str, why: str, say: Say = lambda _: None) -> None:
        self._report_wait = changes(say)
        self._store = store
        self.id = uuid.uuid4().hex[:ID_DIGITS]
        self._start = StartOperation(kind, "", SECONDS, by, why=why, id=self.id)
        self._operation = Operation(self.id, kind, "", "", by, 0, 0.0, SECONDS)

    @contextmanager
    def held(self) -> Iterator[None]:
        """Begin the operation, and renew its record while the block runs. Raises Busy.

        If the block raises an RmqclusterError or is interrupted, the operation is ended as failed or refused. After any
        other exception, the record is left to expire. After a success, call `end`.
        """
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
        """Write the record, waiting up to WAIT_SECONDS for an operation of the members to end. Raises Busy.

        The record of a command that has died is ended first. If another command is seen to renew its record, Busy is
        raised without further waiting.
        """
        first_seen = self._store.snapshot().operation

        def obstacle() -> str | None:
            view = self._store.snapshot()
            if (other := view.operation) is not None and other.id != self.id and KINDS[other.kind].by is By.COMMAND:
                if view.operation_left_seconds < SECONDS - SILENT_SECONDS:
                    text = "its command has died; another one continues"
                    self._store.apply(EndOperation(other, "failed", text, code=Code.INTERRUPTED))
                # it was renewed or begun while we waited, so its command is alive
                elif other != first_seen and not is_taken_over(view):
                    raise Busy(guards.busy(view))
            if self._store.apply(self._start):
                return None
            self._report_wait(waiting_line(view.operation, WAIT_SECONDS))
            return guards.busy(view) or JUST_NOW

        if reason := Retry(WAIT_SECONDS, 0.2).until_gone(obstacle):
            raise Busy(reason)

    def renew(self) -> None:
        """Renew the record, or write it again if Redis has lost it.

        An outage of Redis is ignored: the command can continue without it, since its journal is in the brokers.
        """
        with suppress(StoreUnavailable):
            if not self._store.apply(RenewOperation(self._operation, SECONDS)):
                self._store.apply(self._start)

    def end(self, outcome: str, text: str, code: str = "") -> None:
        """Delete the record, and add the outcome to the history."""
        with suppress(StoreUnavailable):  # the record then expires by itself
            self._store.apply(EndOperation(self._operation, outcome, text, code=code))

    def await_inspection(self) -> None:
        """Wait briefly until the lease holder has inspected the queues again after a conversion.

        Until then, `status` would still show them as being converted or stuck.
        """

        def is_inspected() -> bool:
            view = self._store.snapshot()
            lease_holder = view.announcements.get(view.lease.node) if view.lease else None
            return lease_holder is None or not any(note.kind in PASSING_NOTES for note in lease_holder.notes)

        with suppress(StoreUnavailable):
            Retry(INSPECTION_SECONDS, 0.1).until(is_inspected)
