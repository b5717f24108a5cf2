"""Lets the lease holder notice a queue conversion whose command may have died.

Such a conversion can leave behind its *helper* queues, which hold the messages meanwhile, and its *fence*, which keeps
clients out of the vhost. The agent uses this module to warn of that, and `keeper.py` to start a process that finishes
the work.
"""

from rmqcluster.cluster.core import evidence, upkeep
from rmqcluster.cluster.core.model import Observation
from rmqcluster.cluster.core.operations import KINDS, OperationKind
from rmqcluster.cluster.core.queues.helpers import helpers
from rmqcluster.cluster.core.remarks import NoteKind, QueueNote

# A converting command renews its operation record every second, and counts as dead after this long. Another
# command may take over after 5 s, so the operator's own attempt goes first.
SILENT_SECONDS = 8.0
UNINSPECTED = QueueNote("the queues have not been inspected since a conversion ran", kind=NoteKind.CONVERTING)


class ConversionWatch:
    """Remembers when a conversion was last seen. Its user has to call a method with every observation `o`."""

    def __init__(self) -> None:
        self._last_converting_at = 0.0

    def notes(self, o: Observation, inspected: tuple[QueueNote, ...]) -> tuple[QueueNote, ...]:
        """Return the `inspected` notes, preceded by a warning if a conversion has run since that inspection.

        A fence may outlive the record of its operation, and only the next inspection would show that.
        """
        self._follow(o)
        is_stale = upkeep.is_converting(o) or self._last_converting_at > o.queues_at
        already_mentioned = any(note.kind is NoteKind.CONVERTING for note in inspected)
        return (UNINSPECTED, *inspected) if is_stale and not already_mentioned else inspected

    def may_be_abandoned(self, o: Observation, checked_at: float | None) -> bool:
        """Tell whether this lease holder should ask the brokers for an unfinished conversion; only they can be sure.

        That is so if the command has stopped renewing its record. It is also so if no operation runs, but there are
        signs of a conversion since `checked_at`: the time at which the brokers were last asked, and had nothing left to
        finish. While that is None, any conversion that was seen is such a sign, and so is a helper queue in the last
        inspection.
        """
        self._follow(o)
        if o.store is None or not upkeep.holds_lease(o):
            return False
        if upkeep.is_converting(o):
            return o.store.operation_left_seconds < KINDS[OperationKind.CONVERT].seconds - SILENT_SECONDS
        if evidence.operation(o) is not None:
            return False
        if checked_at is not None:
            return self._last_converting_at > checked_at
        return self._last_converting_at > 0 or (o.queues is not None and bool(helpers(o.queues)))

    def _follow(self, observation: Observation) -> None:
        if upkeep.is_converting(observation):
            self._last_converting_at = observation.converting_at
