"""Finds and opens the backup that `restore` is to use: a named file, or one from a directory of dated files."""

import os
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from pathlib import Path

from rmqcluster.backups import taking
from rmqcluster.backups.deciding import choosing
from rmqcluster.backups.deciding.choosing import BackupOffer, Refill
from rmqcluster.backups.deciding.rescues import Candidate
from rmqcluster.backups.model.backup import Backup
from rmqcluster.backups.model.batches import Omission, SavedQueue
from rmqcluster.backups.model.contents import BACKUP_PARAMETER, Inventory, QueueName, needed_stamps
from rmqcluster.backups.model.message_choice import QueueChoice
from rmqcluster.backups.reading.site import BackupSite
from rmqcluster.backups.replay.unfinished import ReplayMark
from rmqcluster.backups.restoring import missing_queues, restore_mark
from rmqcluster.backups.restoring.restore_plan import DEFINITIONS, MESSAGES, TASKS, RestorePlan
from rmqcluster.backups.storing.files import archive, directory
from rmqcluster.base.commands import Command
from rmqcluster.base.text import listed, printable
from rmqcluster.deploy.backups.keys import BackupKey
from rmqcluster.errors import CommandFailed

REFILLS_MAX = 200
UNAUTHENTICATED = "note: this file is not encrypted, so nothing shows who wrote it. Restore it only if you trust it"


@dataclass(frozen=True, slots=True)
class RestoreSource:
    """An open backup, and how it was chosen."""

    name: str  # for a sentence
    backup: Backup
    lines: tuple[str, ...] = ()  # what the operator is told before the plan
    fields: Mapping[str, object] = field(default_factory=dict)  # the same for JSON
    offer: BackupOffer | None = None  # set if it was chosen for some queues
    asks: bool = False  # The operator has not named it, and may have expected another.
    argument: str = ""  # what names it after `restore`, if the same command could choose another next time
    damaged_queues: frozenset[QueueName] = frozenset()
    has_damaged_tasks: bool = False
    mark: ReplayMark | None = None  # set if it is from the replay log

    def require_intact(self, planned: RestorePlan) -> None:
        """Raise CommandFailed if the plan needs something that the backup is known to have lost."""
        queues = {target.saved.key for target in (planned.messages.targets if planned.messages else ())}
        if queues & self.damaged_queues or (planned.database and self.has_damaged_tasks):
            raise CommandFailed(
                f"{self.name} is damaged, as noted above, so this restore would be incomplete. Put the missing objects "
                f"back, or choose another point with --at. See:  {Command('backup list')}"
            )


@contextmanager
def from_path(
    site: BackupSite, path: Path, key: BackupKey | None, only: str | None, choice: QueueChoice
) -> Iterator[RestoreSource]:
    """Open the file `path` or, if that is a directory, the right one of its backups.

    That is the newest, or for some queues the last one with their messages. Raises OperationRefused if the choice is
    not clear, and WrongArgument.
    """
    file, offer, is_older = path, None, False
    lines: list[str] = []
    if is_directory := os.path.isdir(path):  # noqa: PTH112 - Path.is_dir raises if access is denied
        backups = directory.read(path, key)

        def running_id() -> str:
            return site.contents().cluster_id

        if choice.is_everything:
            file = directory.newest(
                backups,
                running_id,
                of_definitions=only in (None, DEFINITIONS),
                of_tasks=only in (None, TASKS),
                of_messages=only in (None, MESSAGES),
            )
        else:
            generations = directory.in_order(directory.with_messages(backups), running_id)
            candidates = [generation.candidate for generation in reversed(generations)]
            offer = offer_for(site, candidates, present(site, candidates[-1].at), choice)
            file = next(generation.path for generation in generations if generation.candidate is offer.backup)
            is_older = not offer.is_newest
        lines = [f"The backup is {file}", *offer.lines] if offer else [f"The newest backup is {file}"]
    with archive.opened(file, key) as backup:
        lines += [UNAUTHENTICATED] if key and not backup.is_encrypted else []
        fields = {"file": str(file)} if is_directory else {}
        yield RestoreSource(
            str(file), backup, tuple(lines), fields, offer, is_older, offer.backup.argument if offer else ""
        )


def present(site: BackupSite, last_backup_at: datetime) -> Candidate:
    """Return the running cluster, with what it knows of its losses."""
    running = site.contents()
    cluster = Candidate(datetime.now(UTC), running.cluster_id, None, taking.read_losses(site))
    if cluster.record.since <= last_backup_at.timestamp():
        return cluster
    # Only the counts can show a loss since the last backup.
    live = site.survey(running.version).queues
    queues = {key: SavedQueue(*key, queue.type, queue.messages or 0) for key, queue in live.items()}
    silent = {key: replace(queues[key], omission=Omission.FAILED) for key in live if live[key].messages is None}
    return replace(cluster, queues=queues | silent)


def offer_for(
    site: BackupSite, backups: Sequence[Candidate], now: Candidate, choice: QueueChoice, until: datetime | None = None
) -> BackupOffer:
    """Choose the backup for these queues, minding the losses that are undone. See `choosing.for_queues`."""
    running = site.contents()
    begun = needed_stamps(running).get(restore_mark.subject(choice))
    return choosing.for_queues(backups, now, choice, until, refills(running), running.own_ids, begun)


def record_refill(site: BackupSite, offer: BackupOffer) -> None:
    """Note in the cluster that a loss is undone, so that the same command does not add those messages again."""
    running = site.contents()
    rows = [*refills(running), *(choosing.refill(offer.backup, queue) for queue in sorted(offer.emptied))]
    taking.record(site, {**running.parameter(BACKUP_PARAMETER), "refills": rows[-REFILLS_MAX:]})


def refills(running: Inventory) -> list[Refill]:
    """Return what `record_refill` has noted."""
    rows = running.parameter(BACKUP_PARAMETER).get("refills")
    rows = rows if isinstance(rows, list) else []
    return [(row[0], row[1], row[2]) for row in rows if isinstance(row, list) and len(row) == 3]


def for_queues(
    site: BackupSite, source: RestoreSource, choice: QueueChoice, *, has_other_target: bool
) -> Backup | None:
    """Check that the backup has messages for the chosen queues, and find out whether the cluster lacks any of those.

    Returns the backup narrowed to the definitions that bring them back, or None if none are needed. Raises
    OperationRefused.
    """
    index = source.backup.saved_queues or ()
    chosen = [
        queue
        for queue in index
        if choice.vhost in (None, queue.vhost) and (not choice.names or queue.name in choice.names)
    ]
    filled = {queue.key for queue in chosen if queue.messages}
    # The plan refuses a queue that the backup lacks or has left out, with the reason.
    empty: set[QueueName] = {queue.key for queue in chosen if queue.is_saved} - filled
    if empty and not filled:
        names = listed(tuple(printable(f"{vhost} {name}", 120) for vhost, name in sorted(empty)))
        raise choosing.refusal(f"{source.name} has no messages of {names}. It may be from after their loss")
    if has_other_target or not filled:
        return None
    running = site.contents()
    missing = (filled if choice.names else {queue.key for queue in chosen}) - running.queues.keys()
    if any(row["name"] == choice.vhost for row in running.rows("vhosts")):
        missing &= filled  # An empty queue that is gone has lost nothing, and may have been deleted on purpose.
    return missing_queues.narrowed(source.backup, running, missing) if missing else None
