"""Chooses the backup file or restore point from which some queues get their messages back. Pure.

After a purge or a deletion, that is the last one from before it. It never is one without messages of those queues.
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
from rmqcluster.cluster.core.queues.purges import LossKind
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
    """Return the last backup at or before this time, counting whole seconds. Raises OperationRefused."""
    if earlier := [backup for backup in backups if backup.at.replace(microsecond=0) <= until]:
        return earlier[-1]
    raise refusal(f"there is no point from {in_both_zones(until)} or earlier. The oldest is {backups[0].label}")


def for_queues(
    backups: Sequence[Candidate],
    present: Candidate,
    choice: QueueChoice,
    until: datetime | None = None,
    refills: Collection[Refill] = (),
) -> BackupOffer:
    """Choose among `backups`, which has the oldest first. Raises OperationRefused or WrongArgument.

    `present` is the running cluster, `until` the time that the operator has asked for, and `refills` the losses that
    have been undone.
    """
    chosen = _chosen_queues(backups, choice)
    found = [rescue for rescue in rescues.find(backups, present) if rescue.queue in chosen]
    if present.cluster_id != backups[-1].cluster_id:  # The losses of another cluster are not why this one lacks them.
        found = [rescue for rescue in found if rescue.loss in present.record.losses]
    chooser = _Chooser(backups, choice, found, refills)
    groups = [{queue} for queue in sorted(chosen)] if choice.names else [chosen]
    offers = [chooser.latest(group) if until is None else chooser.at(until, group) for group in groups]
    backup = offers[0].backup
    if any(offer.backup is not backup for offer in offers):
        raise refusal(f"the messages of {_names(chosen)} are in different backups. Restore one queue at a time")
    lines = [*(line for offer in offers for line in offer.lines), *list(chooser.notes(backup, chosen))[:NOTES_MAX]]
    lost_since = {rescue.queue for rescue in found if rescue.at >= backup.at.timestamp()}
    emptied = frozenset(queue for queue in lost_since if refill(backup, queue) not in refills)
    later = backups[backups.index(backup) + 1 :]
    return BackupOffer(
        backup, tuple(lines), emptied, all(other.count(queue) is None for other in later for queue in chosen)
    )


def _chosen_queues(backups: Sequence[Candidate], choice: QueueChoice) -> set[QueueName]:
    """Return the chosen queues. One whose messages were never saved does not make a name ambiguous."""
    counts = [(queue, count) for backup in backups for queue, count in (backup.counts or {}).items()]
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

    def latest(self, queues: Collection[QueueName]) -> BackupOffer:
        """Offer the backup from before the queues' latest loss or, without one, the last that has their messages."""
        if losses := [rescue for rescue in self.found if rescue.queue in queues]:
            return self._before(losses, queues)
        if (backup := self._last_with_messages(queues)) is None:
            raise refusal(f"no backup has any message of {_names(queues)}")
        why = f"No purge of {_names(queues)} is known. This is the last backup with messages for it."
        return BackupOffer(backup, () if backup is self.backups[-1] else (why,))

    def at(self, until: datetime, queues: Collection[QueueName]) -> BackupOffer:
        """Offer the backup of this time, unless a loss shortly before has left it without messages."""
        # A notification names a loss by its second. The last backup until then may have read the queue after it.
        named = [rescue for rescue in self.found if rescue.loss and int(rescue.at) == until.timestamp()]
        if losses := [rescue for rescue in named if rescue.queue in queues and rescue.backup]:
            return self._before(losses, queues)
        backup = last_until(self.backups, until)
        if _total(backup, queues):
            return BackupOffer(backup)
        seconds = backup.at.timestamp()
        period = (seconds - INCIDENT_SECONDS, seconds + rescues.OVERLAP_SECONDS)
        if losses := [rescue for rescue in self.found if rescue.queue in queues and period[0] < rescue.at < period[1]]:
            offer = self._before(losses, queues)
            return replace(offer, lines=(f"There are none of these messages in {backup.label}.", *offer.lines))
        other = self._last_with_messages(queues, backup.at) or self._last_with_messages(queues)
        raise refusal(f"{backup.label} has no messages of {_names(queues)}. {self._instead(other, queues)}")

    def notes(self, offered: Candidate, queues: Collection[QueueName]) -> Iterator[str]:
        """Yield what else the operator may have meant."""
        others = {rescue.backup: rescue for rescue in self.found if rescue.backup is not offered}
        for backup, rescue in sorted(others.items(), key=lambda item: -item[1].at):
            if backup is not None and refill(backup, rescue.queue) not in self.refills:
                yield f"note: {_what_happened(rescue)}. {self._instead(backup, queues)}"
        if any(refill(offered, queue) in self.refills for queue in queues):
            yield "note: these messages have been restored before, so they would come twice"
        fullest = max(reversed(self.backups), key=lambda backup: _total(backup, queues))
        if not self.found and _total(fullest, queues) > 2 * _total(offered, queues):
            yield f"note: another backup has far more. {self._instead(fullest, queues)}"

    def _before(self, losses: Sequence[Rescue], queues: Collection[QueueName]) -> BackupOffer:
        """Offer the backup from before the largest loss of the latest incident.

        A queue that was purged may be purged again or deleted, and the few messages that came between are not the ones
        that are missed.
        """
        last = losses[-1]
        incident = [
            rescue
            for rescue in losses
            if rescue.at > last.at - INCIDENT_SECONDS
            and (rescue is last or rescue.backup is None or refill(rescue.backup, rescue.queue) not in self.refills)
        ]
        rescue = max(reversed(incident), key=lambda rescue: rescue.messages)
        if rescue.backup is None:
            other = self._instead(self._last_with_messages(queues), queues)
            raise refusal(f"{_what_happened(rescue)}, and no backup that was found has those messages. {other}")
        lines = [f"{_what_happened(rescue)}. This is the last backup from before that."]
        if rescue.loss and (later := (rescue.loss.messages or 0) - rescue.messages) > 0:
            lines.append(f"note: at least {later:,} of those messages came after it, and cannot be restored")
        return BackupOffer(rescue.backup, tuple(lines))

    def _last_with_messages(self, queues: Collection[QueueName], until: datetime | None = None) -> Candidate | None:
        earlier = (backup for backup in reversed(self.backups) if until is None or backup.at <= until)
        return next((backup for backup in earlier if _total(backup, queues)), None)

    def _instead(self, backup: Candidate | None, queues: Collection[QueueName]) -> str:
        """Return the advice on how to restore from another backup."""
        if backup is None:
            return "No other backup has any"
        words = f"restore {backup.argument} {self.choice.as_typed}"
        return f"For the {_total(backup, queues):,} in {backup.label}, type:  {Command(words)}"


def _what_happened(rescue: Rescue) -> str:
    queue = _names([rescue.queue])
    when = in_both_zones(datetime.fromtimestamp(rescue.at, UTC))
    if (loss := rescue.loss) is None:
        return f"{queue} had lost most of its {rescue.messages:,} messages by {when}"
    verb = "purged" if loss.kind is LossKind.PURGE else "deleted"
    who = f" by {printable(loss.account, 80)}" if loss.account else ""
    return f"{queue} was {verb}{who} at {when}{'' if loss.messages is None else f', with {loss.messages:,} messages'}"


def _total(backup: Candidate, queues: Collection[QueueName]) -> int:
    return sum(backup.count(queue) or 0 for queue in queues)


def _names(queues: Collection[QueueName]) -> str:
    return listed(tuple(printable(f"{vhost} {name}", 120) for vhost, name in sorted(queues)))


def refusal(reason: str) -> OperationRefused:
    return OperationRefused(REFUSED + reason)
