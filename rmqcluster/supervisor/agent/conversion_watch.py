"""What the lease holder says and does about a conversion whose command may have died."""

from rmqcluster.cluster.core import evidence, upkeep
from rmqcluster.cluster.core.model import Observation
from rmqcluster.cluster.core.operations import KINDS, OperationKind
from rmqcluster.cluster.core.queues.helpers import helpers
from rmqcluster.cluster.core.remarks import NoteKind, QueueNote

# A command renews its record every second. Another command takes over after 5 s, and so goes first.
SILENT_SECONDS = 8.0
UNINSPECTED = QueueNote("the queues have not been inspected since a conversion ran", kind=NoteKind.CONVERTING)


class ConversionWatch:
    """Each method has to be called with every observation."""

    def __init__(self) -> None:
        self._seen_at = 0.0

    def notes(self, o: Observation, inspected: tuple[QueueNote, ...]) -> tuple[QueueNote, ...]:
        """A fence may outlive the record of its operation, and only the next inspection shows that."""
        self._follow(o)
        is_stale = upkeep.is_converting(o) or self._seen_at > o.queues_at
        is_named = any(note.kind is NoteKind.CONVERTING for note in inspected)
        return (UNINSPECTED, *inspected) if is_stale and not is_named else inspected

    def may_be_abandoned(self, o: Observation, checked_at: float | None) -> bool:
        """Only the brokers can tell. `checked_at` is when they were last asked, and had nothing left to finish."""
        self._follow(o)
        if o.store is None or not upkeep.holds_lease(o):
            return False
        if upkeep.is_converting(o):
            return o.store.operation_left_seconds < KINDS[OperationKind.CONVERT].seconds - SILENT_SECONDS
        if evidence.operation(o) is not None:
            return False
        if checked_at is not None:
            return self._seen_at > checked_at
        return self._seen_at > 0 or (o.queues is not None and bool(helpers(o.queues)))

    def _follow(self, o: Observation) -> None:
        if upkeep.is_converting(o):
            self._seen_at = o.converting_at
