"""Takes a backup, either to a single file or as a dated *generation* in a directory.

A complete backup is never replaced by an incomplete one. Nor is a backup that has a cluster id replaced by that of a
cluster that has started over, unless that cluster was restored from the former one (see `succession.py`). A backup is
*incomplete* if its definitions refer to something that they do not define, or may lack the internal exchanges.

If the messages cannot be read or do not fit, the rest is still written. Such a backup is not recorded as the last one,
so the warning about an overdue backup measures the age of the messages.
"""

import os
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from functools import partial
from itertools import count
from pathlib import Path
from typing import IO

from rmqcluster import __version__
from rmqcluster.backups.deciding import rescues
from rmqcluster.backups.deciding.rescues import Candidate
from rmqcluster.backups.deciding.retention import is_temporary
from rmqcluster.backups.deciding.succession import continues
from rmqcluster.backups.message_saving import MessageOptions, MessageSource
from rmqcluster.backups.model.batches import READABLE_TYPES, Omission, SavedQueue
from rmqcluster.backups.model.blob import Sink
from rmqcluster.backups.model.contents import BACKUP_PARAMETER, Inventory, needed_stamps
from rmqcluster.backups.model.losses import LossRecord
from rmqcluster.backups.model.manifest import Dumped, Manifest
from rmqcluster.backups.model.message_choice import QueueChoice
from rmqcluster.backups.model.references import Reference, dangling
from rmqcluster.backups.reading.brokers import EXACT_ROWS
from rmqcluster.backups.reading.database import TaskDatabase
from rmqcluster.backups.reading.site import BackupSite
from rmqcluster.backups.storing.files import archive, directory
from rmqcluster.backups.storing.files.archive import Predecessor
from rmqcluster.backups.storing.files.directory import BackupDirectory, Pruned
from rmqcluster.backups.storing.files.replacing import replacing
from rmqcluster.base.commands import CONVERT
from rmqcluster.base.suggestions import did_you_mean
from rmqcluster.base.text import printable
from rmqcluster.broker.definitions.export import without_conversion
from rmqcluster.cluster.core.queues.helpers import JOURNAL
from rmqcluster.deploy.backups.keys import KEY_FILE, BackupKey
from rmqcluster.errors import OperationRefused, RmqclusterError, WrongArgument
from rmqcluster.tasks.storage.schema import LANDMARK

WITHOUT = "For the brokers alone, add: --only definitions --messages"
_DumpSource = tuple[TaskDatabase, Dumped] | str  # the database to dump, or the reason why there is none


@dataclass(frozen=True, slots=True)
class BackupOptions:
    """What goes into a backup besides the definitions."""

    with_tasks: bool = True
    messages: MessageOptions | None = None
    key: BackupKey | None = None  # It is encrypted if there is one.
    sealed_directory: bytes | None = None


@dataclass(frozen=True, slots=True)
class Taken:
    """The result of taking a backup."""

    set_aside: Path | None  # the other name that it got, if it is incomplete and the chosen file already existed
    manifest: Manifest
    contents: Inventory
    size_bytes: int
    no_database: str  # why the backup has no task database; "" if it has one
    unrecorded: str  # why recording this backup in the cluster has failed; "" unless it has
    lacking: list[Reference]  # what its definitions refer to but do not define
    pruned: Pruned | None = None  # set if it is a generation in a directory
    saved_queues: Sequence[SavedQueue] | None = None  # the index of its messages; None if it has none
    no_messages: str = ""  # why it has no messages at all, although they were wanted
    gaps: Sequence[SavedQueue] = ()  # the chosen durable queues whose type keeps their messages out of any backup
    is_encrypted: bool = False
    has_directory: bool = False

    def omits(self, *reasons: Omission) -> bool:
        """Tell whether it lacks a queue's messages for one of these reasons."""
        return any(queue.omission in reasons for queue in self.saved_queues or ())

    @property
    def is_complete(self) -> bool:
        return not self.lacking

    @property
    def has_unread_messages(self) -> bool:
        """Whether it lacks messages that another attempt might save."""
        return bool(self.no_messages) or self.omits(Omission.FAILED)


def take(site: BackupSite, file: Path, options: BackupOptions) -> Taken:
    """Write a backup to `file`, and record its time in the cluster.

    If `file` exists and has something that the new backup has failed to read, the new one gets another name instead,
    and is not recorded. Raises OperationRefused if `file` is the backup of another cluster from which this one was not
    restored, or if it has messages and none are wanted now.
    """
    path = file.resolve()  # Write to the target of a symbolic link, so that the link stays.
    previous = archive.previous(path, options.key)
    if previous and options.messages is None and any(queue.is_saved for queue in previous.saved_queues or ()):
        raise _refusal(f"{file} has messages, and this backup would have none. Add --messages, or choose another name")
    set_aside: Path | None = None
    with replacing(path, lambda: set_aside or path) as stream:
        at = datetime.now(UTC)
        contents, lacking = _read_brokers(site)
        if previous and not continues(contents, {previous.manifest.cluster_id}):
            raise _refusal(
                f"{file} is the backup of another cluster, or of this one before it was founded again. Restore it, "
                "move it away, or choose another name"
            )
        had_tasks = bool(previous and previous.manifest.database)
        source = _database(site, contents, with_tasks=options.with_tasks, had_tasks=had_tasks)
        taken = _Writer(site, stream, path.parent, options, at, contents, lacking, source).write()
        archive.read_back(stream, file, options.key)
        if path.exists() and (not taken.is_complete or _lacks_messages_of(previous, taken)):
            names = (path.with_name(f"{path.stem}.incomplete-{number}{path.suffix}") for number in count(1))
            set_aside = next(name for name in names if not os.path.lexists(name))
    # A backup under another name is not recorded, because `file` keeps ageing and the alert has to show that.
    return replace(taken, set_aside=set_aside) if set_aside else _recorded(site, taken)


def _lacks_messages_of(previous: Predecessor | None, taken: Taken) -> bool:
    """Tell whether the new backup has failed to read a queue whose messages the previous one has."""
    failed = {queue.key for queue in taken.saved_queues or () if queue.omission is Omission.FAILED}
    return previous is not None and any(queue.messages and queue.key in failed for queue in previous.saved_queues or ())


def take_generation(site: BackupSite, path: Path, keep: int, options: BackupOptions) -> Taken:
    """Add a dated backup to the directory `path`, and then delete the earlier ones that have expired.

    Its time is recorded in the cluster, unless it is incomplete and the directory has an earlier backup of this
    cluster.
    """
    directory.create(path)
    file: Path
    with replacing(path / directory.STEM, lambda: file, shown=path) as stream:
        backups = directory.read(path, options.key)
        at = datetime.now(UTC)
        contents, lacking = _read_brokers(site)
        _check_directory(backups, contents)
        previous = next((each for each in backups.generations if continues(contents, {each.cluster_id})), None)
        had_tasks = bool(previous and previous.tasks is not None)
        source = _database(site, contents, with_tasks=options.with_tasks, had_tasks=had_tasks)
        own = [each for each in reversed(backups.generations) if each.cluster_id in contents.own_ids]
        earlier = [each.candidate for each in own if each.index is not None]
        taken = _Writer(site, stream, path, options, at, contents, lacking, source, earlier).write()
        file = backups.next_path(at, is_complete=taken.is_complete)
        archive.read_back(stream, file, options.key)
    needed = needed_stamps(contents).values()
    taken = replace(taken, pruned=directory.prune(backups, file, keep, needed, is_complete=taken.is_complete))
    return _recorded(site, taken) if taken.is_complete or previous is None else taken


def _check_directory(backups: BackupDirectory, contents: Inventory) -> None:
    """Refuse to add to the backups of another cluster, or to add a plain backup to this cluster's encrypted ones."""
    locked_ids = {file.locked_for for file in backups.unreadable if file.locked_for is not None}
    if not continues(contents, locked_ids | {generation.cluster_id for generation in backups.generations}):
        raise _refusal(
            f"{backups.path} has the backups of another cluster, or of this one before it was founded again. Restore "
            "from it, or give this cluster a directory of its own"
        )
    if backups.key is None and contents.cluster_id in locked_ids:
        raise _refusal(
            f"the backups in {backups.path} are encrypted, and no key is here. Run this in the cluster's directory, "
            f"or give its {KEY_FILE} with --key"
        )


@dataclass(slots=True)
class _Writer:
    """Writes one backup to `stream`, which is a file in `directory`."""

    site: BackupSite
    stream: IO[bytes]
    directory: Path
    options: BackupOptions
    at: datetime
    contents: Inventory
    lacking: list[Reference]
    source: _DumpSource
    earlier: Sequence[Candidate] = ()  # this cluster's backups with messages in that directory, the oldest first
    problem: str = ""  # why the messages could not be saved

    def write(self) -> Taken:
        """Write the backup, and return its description. If its messages fail, it is written again without them."""
        wanted = self.options.messages
        if wanted is None:
            return self._write(None)
        choice = wanted.choice
        _check_choice(self.contents, choice)
        try:
            taken = self._write(partial(self._save_messages, wanted))
        except (RmqclusterError, OSError):
            if not self.problem:
                raise
            os.ftruncate(self.stream.fileno(), 0)  # This comes first, since a full disk would refuse the buffer's rest.
            self.stream.seek(0)
            self.stream.truncate()
            index = _unread_index(self.contents, choice, self.problem)
            is_needed = any(queue.omission is Omission.FAILED for queue in index) or _gaps(self.contents, index, choice)
            return replace(self._write(lambda _: index), no_messages=self.problem if is_needed else "")
        return replace(taken, gaps=_gaps(self.contents, taken.saved_queues or (), choice))

    def _save_messages(self, wanted: MessageOptions, sink: Sink) -> Sequence[SavedQueue]:
        try:
            return MessageSource(self.site, self.contents, wanted, self.directory).save(sink)
        except WrongArgument:
            raise
        except (RmqclusterError, OSError) as error:
            self.problem = getattr(error, "strerror", None) or str(error)
            raise

    def _loss_record(self, index: Sequence[SavedQueue]) -> LossRecord:
        new = Candidate.of(self.at, self.contents.cluster_id, index, read_losses(self.site))
        last_record = self.earlier[-1].record if self.earlier else LossRecord()
        return rescues.record_for(new, last_record, self.earlier, {backup.stamp for backup in self.earlier})

    def _write(self, save_messages: Callable[[Sink], Sequence[SavedQueue]] | None) -> Taken:
        database, dumped = (None, None) if isinstance(self.source, str) else self.source
        contents, options = self.contents, self.options
        manifest = Manifest(
            self.at,
            contents.cluster_id,
            __version__,
            contents.version,
            dumped,
            contents.internal_exchanges_included,
            contents.is_exact,
            save_messages is not None,
        )
        index = archive.write(
            self.stream,
            manifest,
            contents,
            database.dump if database else None,
            save_messages,
            key=options.key,
            sealed_directory=options.sealed_directory,
            loss_record=self._loss_record,
        )
        no_database = self.source if isinstance(self.source, str) else ""
        taken = Taken(None, manifest, contents, self.stream.tell(), no_database, "", self.lacking, saved_queues=index)
        return replace(taken, is_encrypted=options.key is not None, has_directory=options.sealed_directory is not None)


def _check_choice(contents: Inventory, choice: QueueChoice) -> None:
    """Refuse a choice that names a missing virtual host or queue, or a queue whose messages cannot be saved."""
    vhosts = [row["name"] for row in contents.rows("vhosts")]
    if choice.vhost is not None and choice.vhost not in vhosts:
        suggestion = did_you_mean(choice.vhost, vhosts, "--vhost ")
        raise WrongArgument(f"this cluster has no virtual host {printable(choice.vhost)}{suggestion}")
    chosen = choice.among(contents.queues, "this cluster")
    for key in chosen if choice.names else ():
        if (kind := contents.queues[key].kind) not in READABLE_TYPES:
            raise _refusal(f"{printable(key[1])} is a {kind} queue, whose messages cannot be read unnoticed")


def _unread_index(contents: Inventory, choice: QueueChoice, problem: str) -> list[SavedQueue]:
    """Return the index of a backup that has no messages because of this problem."""
    chosen = choice.among(contents.queues, "this cluster")
    index = []
    for key, queue in sorted(contents.queues.items()):
        unread = SavedQueue(*key, queue.kind, omission=Omission.TYPE, left_out=None)
        if queue.kind in READABLE_TYPES and key in chosen:
            unread = replace(unread, omission=Omission.FAILED, problem=printable(problem, 100))
        elif queue.kind in READABLE_TYPES:
            unread = replace(unread, omission=Omission.NOT_CHOSEN)
        index.append(unread)
    return index


def _gaps(contents: Inventory, index: Sequence[SavedQueue], choice: QueueChoice) -> list[SavedQueue]:
    """Return the chosen durable queues that have or may have messages, which their type keeps out of the backup."""
    durable = {(row["vhost"], row["name"]) for row in contents.rows("queues") if not is_temporary(row)}
    wanted = durable & choice.among(contents.queues, "this cluster")
    return [queue for queue in index if queue.omission is Omission.TYPE and queue.left_out != 0 and queue.key in wanted]


def _recorded(site: BackupSite, taken: Taken) -> Taken:
    """Record the backup in the cluster, unless it has failed to read messages.

    If recording fails, return `taken` with the reason instead of raising.
    """
    if taken.has_unread_messages:
        return taken
    value = {name: value for name, value in taken.contents.parameter(BACKUP_PARAMETER).items() if name != "failure"}
    value["at"] = int(taken.manifest.at.timestamp())
    if taken.saved_queues is not None and not taken.omits(Omission.NOT_CHOSEN):
        gaps = {"queues": len(taken.gaps), "messages": sum(queue.left_out or 0 for queue in taken.gaps)}
        if uncounted := sum(queue.left_out is None for queue in taken.gaps):
            gaps["uncounted"] = uncounted
        value |= {"messages_at": value["at"], "gaps": gaps}
    try:
        record(site, value)
    except RmqclusterError as error:
        return replace(taken, unrecorded=str(error))
    return taken


def record_failure(site: BackupSite, problem: str) -> None:
    """Have the cluster warn of a failed backup until one succeeds. This never raises.

    The age of the last backup would not do: there may have been none, and restore points count as backups there.
    """
    failure = {"at": int(datetime.now(UTC).timestamp()), "problem": printable(problem, 300)}
    with suppress(RmqclusterError):
        record(site, {**site.contents().parameter(BACKUP_PARAMETER), "failure": failure})


def _read_brokers(site: BackupSite) -> tuple[Inventory, list[Reference]]:
    """Return the cluster's inventory, and what its definitions refer to but do not define.

    An export is not a snapshot. So if something is lacking, the cluster is read again: what only one of two readings
    lacks was just being created or deleted.
    """
    contents = _outside_conversion(site)
    if lacking := dangling(contents):
        contents = _outside_conversion(site)
        lacking &= dangling(contents)
    return contents, sorted(lacking)


def _outside_conversion(site: BackupSite) -> Inventory:
    """Read the cluster's inventory. Raises OperationRefused while queues are being converted."""
    contents = site.contents(EXACT_ROWS)
    # During a conversion a queue may be absent, and its helper queues do not belong in a backup.
    if contents.parameter(JOURNAL):
        raise _refusal(conversion_obstacle())
    return replace(contents, definitions=without_conversion(contents.definitions))


def conversion_obstacle() -> str:
    """Return the reason for refusing a backup or a restore while queues are being converted."""
    return f"queues are being converted. Wait for the end, or if it was interrupted finish it: {CONVERT}"


def read_losses(site: BackupSite) -> LossRecord:
    """Return the purges and deletions that the brokers know of. If they cannot be asked, the record covers no time."""
    try:
        return LossRecord.from_json(site.ask("losses", None))
    except RmqclusterError:
        return LossRecord()


def record(site: BackupSite, value: dict[str, object]) -> None:
    """Store the record of the last backup as a global parameter in the brokers, where it survives a loss of Redis."""
    site.ask("declare", {"global_parameters": [{"name": BACKUP_PARAMETER, "value": value}]})


def _database(site: BackupSite, contents: Inventory, *, with_tasks: bool, had_tasks: bool) -> _DumpSource:
    """Return the task database to dump and its facts, or the reason why there is none.

    `had_tasks` says that the previous backup has one. Raises OperationRefused if the cluster used to have a task
    database, and that is now missing or has started empty.
    """
    if not with_tasks:
        return "left out by --only definitions"
    # This exchange exists once the cluster has had a task database.
    has_landmark = any(row.get("name") == LANDMARK for row in contents.rows("exchanges"))
    database = site.database()
    if isinstance(database, TaskDatabase):
        facts = database.facts()
        if has_landmark and not facts.known:
            raise _refusal(
                "PostgreSQL has started empty, and this cluster had a task database. Restore it (restore FILE --only "
                f"tasks), or keep it empty (task accept-empty). {WITHOUT}"
            )
        if facts.schema or not facts.is_empty:
            return database, Dumped(facts.postgres, facts.schema, facts.tasks)
        database = "PostgreSQL has no tables"
    if has_landmark or had_tasks:
        raise _refusal(f"this cluster has had a task database, but {database}. {WITHOUT}")
    return database


def _refusal(reason: str) -> OperationRefused:
    return OperationRefused(f"refused, no backup was written: {reason}")
