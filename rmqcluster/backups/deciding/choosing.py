"""Chooses the backup file or restore point from which some queues get their messages back. Pure.

After a purge or a deletion, that is the last one from before it (see `rescues.py`). It never is one without
messages of those queues.
"""

from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from typing import Protocol, TypeVar

from rmqcluster.backups.deciding import rescues
from rmqcluster.backups.deciding.rescues import Candidate, Rescue
from rmqcluster.backups.model.contents import QueueName
from rmqcluster.backups.model.message_choice import QueueChoice
from rmqcluster.base.commands import Command
from rmqcluster.base.moments import in_both_zones
from rmqcluster.base.text import listed, printable
from rmqcluster.cluster.core.queues.purges import LossKind, PlacedLoss
from rmqcluster.errors import OperationRefused

INCIDENT_SECONDS = 3600  # Losses that follow each other within this time count as one mistake.
NOTES_MAX = 3
REFUSED = "refused, nothing was changed: "
Refill = tuple[int, str, str]  # a backup's Unix time, and a queue that has got its messages back from that backup


class Dated(Protocol):
    @property
    def at(self) -> datetime: ...

    @property
    def label(self) -> str: ...

    @property
    def cluster_id(self) -> str: ...


D = TypeVar("D", bound=Dated)


@dataclass(frozen=True, slots=True)
class BackupOffer:
    """The backup that was chosen, and what the operator should know about that choice."""

    backup: Candidate
    lines: tuple[str, ...] = ()
    # The queues that have lost these messages since. They get them behind any new ones, without `--add`.
    emptied: frozenset[QueueName] = frozenset()
    is_newest: bool = True  # of the backups that have read those queues


def refill(backup: Candidate, queue: QueueName) -> Refill:
    return int(backup.at.timestamp()), *queue


def last_until(backups: Sequence[D], until: datetime) -> D:
    """Return the backup of this second, or else the last one before it. Raises OperationRefused."""
    if earlier := _of_second(backups, until) or [
        backup for backup in backups if backup.at.replace(microsecond=0) <= until
    ]:
        return earlier[-1]
    raise refusal(f"there is no point from {in_both_zones(until)} or earlier. The oldest is {backups[0].label}")


def _of_second(backups: Sequence[D], moment: datetime) -> list[D]:
    return [backup for backup in backups if backup.at.replace(microsecond=0) == moment]


def without_successors(backups: Sequence[D], own_ids: Collection[str], until: datetime | None) -> list[D]:
    """Leave out the backups that other clusters have added after this one's, unless `until` is the second of one."""
    first = next((place for place, backup in enumerate(backups) if backup.cluster_id in own_ids), len(backups))
    named = _of_second(backups, until) if until else []
    return [*backups[:first], *(each for each in backups[first:] if each.cluster_id in own_ids or each in named)]


def for_queues(
    backups: Sequence[Candidate],
    present: Candidate,
    choice: QueueChoice,
    until: datetime | None,
    refills: Collection[Refill],
    own_ids: Collection[str],
    begun: float | None,
) -> BackupOffer:
    """Choose among `backups`, which has the oldest first. Raises OperationRefused or WrongArgument.

    `present` is the running cluster, `until` the time that the operator has asked for, and `refills` the losses that
    have been undone. Only backups with one of the cluster's `own_ids` can undo a loss. `begun` is the stamp of the
    backup from which a restore of these queues is unfinished.
    """
    all_rescues = rescues.find(rescues.as_seen_by(own_ids, backups), present)
    backups = without_successors(backups, own_ids, until)
    chosen = _chosen_queues(backups, choice)
    found = [rescue for rescue in all_rescues if rescue.queue in chosen]
    chooser = _Chooser(backups, choice, found, refills, next((each for each in backups if each.stamp == begun), None))
    groups = [{queue} for queue in sorted(chosen)] if choice.names else [chosen]
    offers = [chooser.latest(group) if until is None else chooser.at(until, group) for group in groups]
    backup = offers[0].backup
    if any(offer.backup is not backup for offer in offers):
        raise refusal(f"the messages of {_names(chosen)} are in different backups. Restore one queue at a time")
    lines = [*(line for offer in offers for line in offer.lines), *list(chooser.notes(backup, chosen))[:NOTES_MAX]]
    if begun is not None and chooser.begun is None:
        lines.append("note: an earlier restore is unfinished, and its backup is gone. This does not complete it")
    if backup.cluster_id not in own_ids:
        lines.append(f"note: this is the backup of another cluster, {printable(backup.cluster_id[:8])}")
    lost_since = {rescue.queue for rescue in found if chooser.follows(rescue, backup)}
    emptied = frozenset(queue for queue in lost_since if refill(backup, queue) not in refills)
    later = backups[backups.index(backup) + 1 :]
    return BackupOffer(
        backup, tuple(lines), emptied, all(other.count(queue) is None for other in later for queue in chosen)
    )


def largest_of_incident(
    losses: Sequence[PlacedLoss], undone: Collection[PlacedLoss]
) -> tuple[PlacedLoss, list[PlacedLoss]]:
    """Return the loss to undo from the replay log, and a few others of the latest incident. The earliest is first."""
    incident = [loss for loss in losses if loss.at > losses[-1].at - INCIDENT_SECONDS and loss not in undone]
    largest = max(reversed(incident or losses[-1:]), key=lambda loss: loss.messages or 0)
    return largest, [loss for loss in incident if loss is not largest][-NOTES_MAX:]


def _chosen_queues(backups: Sequence[Candidate], choice: QueueChoice) -> set[QueueName]:
    """Return the chosen queues. One whose messages were never saved does not make a name ambiguous."""
    counts = [(queue, backup.count(queue)) for backup in backups for queue in backup.queues or ()]
    saved = {queue for queue, count in counts if count is not None}
    for name in choice.names:
        vhosts = {queue[0] for queue, _ in counts if queue[1] == name and choice.vhost in (None, queue[0])}
        if vhosts and saved.isdisjoint((vhost, name) for vhost in vhosts):
            raise refusal(f"no backup has the messages of {printable(name)}. Those of a classic queue cannot be saved")
    return choice.among(saved, "the backups")


@dataclass(frozen=True, slots=True)
class _Chooser:
    backups: Sequence[Candidate]
    choice: QueueChoice
    found: Sequence[Rescue]  # the earliest first
    refills: Collection[Refill]
    begun: Candidate | None  # An unfinished restore goes on from it, since later backups have the half-restored queue.

    def follows(self, rescue: Rescue, backup: Candidate) -> bool:
        """Tell whether this loss is known to have come after the backup."""
        return rescue.witness in self.backups[self.backups.index(backup) :]

    def latest(self, queues: Collection[QueueName]) -> BackupOffer:
        """Offer the backup from before the queues' latest loss or, without one, the last that has their messages."""
        if losses := [rescue for rescue in self.found if rescue.queue in queues]:
            return self._before(losses, queues)
        if self.begun is not None:
            return self._continued(self.begun, queues)
        if (backup := self._last_with_messages(queues)) is None:
            raise refusal(f"no backup has any message of {_names(queues)}")
        why = f"No purge of {_names(queues)} is known. This is the last backup with messages for it."
        return BackupOffer(backup, () if backup is self.backups[-1] else (why,))

    def at(self, until: datetime, queues: Collection[QueueName]) -> BackupOffer:
        """Offer the backup of this time, unless a loss shortly before has left it without messages."""
        # A notification names a loss by its second, on another clock than that of the backups.
        losses = [rescue for rescue in self.found if rescue.queue in queues]
        named = [rescue for rescue in losses if rescue.loss and int(rescue.at) == until.timestamp()]
        exact = _of_second(self.backups, until)
        if any(rescue.backup for rescue in named) or (named and not exact and not self.begun):
            return self._before(named, queues, exact)
        is_too_early = all(backup.at > until for backup in self.backups)
        if self.begun and (self.begun.at <= until or is_too_early) and not exact:
            return self._continued(self.begun, queues)  # The backup that this time chose may have expired since.
        backup = last_until(self.backups, until)
        if _total(backup, queues):
            return BackupOffer(backup)
        recent = [rescue for rescue in losses if rescue.at > backup.stamp - INCIDENT_SECONDS and rescue.witness]
        if earlier := [rescue for rescue in recent if not self.follows(rescue, backup)]:
            offer = self._before(earlier, queues)
            return replace(offer, lines=(f"There are none of these messages in {backup.label}.", *offer.lines))
        other = self._last_with_messages(queues, backup.at) or self._last_with_messages(queues)
        raise refusal(f"{backup.label} has no messages of {_names(queues)}. {self._instead(other, queues)}")

    def notes(self, offered: Candidate, queues: Collection[QueueName]) -> Iterator[str]:
        """Yield what else the operator may have meant."""
        others = {rescue.backup: rescue for rescue in self.found if rescue.backup is not offered}
        for backup, rescue in sorted(others.items(), key=lambda item: -item[1].at):
            if backup is not None and refill(backup, rescue.queue) not in self.refills:
                yield f"note: {what_happened(rescue)}. {self._instead(backup, queues)}"
        if any(refill(offered, queue) in self.refills for queue in queues):
            yield "note: these messages have been restored before, so they would come twice"
        fullest = max(reversed(self.backups), key=lambda backup: _total(backup, queues))
        if not self.found and _total(fullest, queues) > 2 * _total(offered, queues):
            yield f"note: another backup has far more. {self._instead(fullest, queues)}"

    def _before(
        self, losses: Sequence[Rescue], queues: Collection[QueueName], chosen: Collection[Candidate] = ()
    ) -> BackupOffer:
        """Offer the backup from before the largest loss of the latest incident.

        A queue that was purged may be purged again or deleted, and the few messages that came between are not the ones
        that are missed. A backup that may have none of those is offered only if it was `chosen` by its time.
        """
        last = losses[-1]
        incident = [
            rescue
            for rescue in losses
            if rescue.at > last.at - INCIDENT_SECONDS
            and (
                rescue is last
                or rescue.backup is None
                or rescue.backup is self.begun
                or refill(rescue.backup, rescue.queue) not in self.refills
            )
        ]
        begun = [rescue for rescue in incident if self.begun and rescue.backup is self.begun]
        rescue = max(reversed(begun or incident), key=_weight)
        # What made it the witness may have expired since: another host's point, or the record of a replaced cluster.
        is_forgotten = rescue.witness is None or any(other.second_best is self.begun for other in incident)
        if self.begun and not begun and is_forgotten:
            return self._continued(self.begun, queues)
        if rescue.backup is None:
            other = rescue.second_best or self._last_with_messages(queues)
            if other is None:
                raise refusal(f"{what_happened(rescue)}, and no backup has any of its messages")
            why = "no backup that was found has those messages"
            if rescue.second_best:
                why = f"the last backup before that {'could not save it' if rescue.witness else 'may be gone'}"
            raise refusal(
                f"{what_happened(rescue)}, and {why}. {self._instead(other, queues)}\n"
                "Those may have been consumed long ago"
            )
        if rescue.may_miss_all and rescue.backup not in (self.begun, *chosen):
            raise refusal(
                f"{what_happened(rescue)}, all of which may have come after the last backup before that. "
                f"{self._instead(rescue.backup, queues)}\nThose may have been consumed meanwhile"
            )
        lines = [f"{what_happened(rescue)}. This is the last backup from before that."]
        if (later := ((rescue.loss and rescue.loss.messages) or 0) - rescue.messages) > 0:
            lines.append(f"note: at least {later:,} of those messages came after it, and cannot be restored")
        if rescue.missed > max(0, later):
            lines.append(f"note: up to {rescue.missed:,} of those messages may have come after it, and stay lost")
        if doubts := self._doubts(rescue.backup, queues):
            whose = f", in {_names(doubts.keys())}," if len(queues) > 1 else ""
            doubtful = sum(doubts.values())
            lines.append(f"note: up to {doubtful:,} of its messages{whose} may have been consumed, and come again")
        unsaved = [other for other in incident if other.backup is None]
        lines += [f"note: {what_happened(other)}, which cannot be restored" for other in unsaved[-NOTES_MAX:]]
        return BackupOffer(rescue.backup, tuple(lines))

    def _doubts(self, backup: Candidate, queues: Collection[QueueName]) -> dict[QueueName, int]:
        """Return at most how many of each queue's messages in this backup no loss has removed, where there are any."""
        doubts = {queue: backup.count(queue) or 0 for queue in queues}
        doubts |= {each.queue: each.doubtful for each in self.found if each.backup is backup and each.queue in queues}
        return {queue: count for queue, count in doubts.items() if count}

    def _continued(self, backup: Candidate, queues: Collection[QueueName]) -> BackupOffer:
        return BackupOffer(backup, (f"A restore of {_names(queues)} from this backup is unfinished.",))

    def _last_with_messages(self, queues: Collection[QueueName], until: datetime | None = None) -> Candidate | None:
        earlier = (backup for backup in reversed(self.backups) if until is None or backup.at <= until)
        return next((backup for backup in earlier if _total(backup, queues)), None)

    def _instead(self, backup: Candidate | None, queues: Collection[QueueName]) -> str:
        """Return the advice on how to restore from another backup."""
        if backup is None:
            return "No other backup has any"
        words = f"restore {backup.argument} {self.choice.as_typed}"
        return f"For the {_total(backup, queues):,} in {backup.label}, type:  {Command(words)}"


def _weight(rescue: Rescue) -> tuple[bool, int]:
    """Rank a loss by how much of it can be undone. A queue that has only disappeared may have been emptied first."""
    loss = rescue.loss
    is_certain = rescue.backup is not None and (loss is None or bool(loss.node))
    return is_certain, min(rescue.messages, loss.messages if loss and loss.messages else rescue.messages)


def what_happened(rescue: Rescue) -> str:
    """Say when and how the queue has lost its messages."""
    queue = _names([rescue.queue])
    when = in_both_zones(datetime.fromtimestamp((rescue.loss or rescue).at, UTC))
    if (loss := rescue.loss) is None:
        return f"{queue} had lost most of its {rescue.messages:,} messages by {when}"
    if not loss.node:
        return f"{queue} had disappeared by {when}"
    verb = "purged" if loss.kind is LossKind.PURGE else "deleted"
    who = f" by {printable(loss.account, 80)}" if loss.account else ""
    return f"{queue} was {verb}{who} at {when}{'' if loss.messages is None else f', with {loss.messages:,} messages'}"


def _total(backup: Candidate, queues: Collection[QueueName]) -> int:
    return sum(backup.count(queue) or 0 for queue in queues)


def _names(queues: Collection[QueueName]) -> str:
    return listed(tuple(printable(f"{vhost} {name}", 120) for vhost, name in sorted(queues)))


def refusal(reason: str) -> OperationRefused:
    return OperationRefused(REFUSED + reason)
