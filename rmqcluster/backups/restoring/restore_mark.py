"""The marks of unfinished restores, which the brokers hold from a restore's first change until its end.

A half-restored cluster must not be taken for the real one, so no restore point is written or expired during a whole
restore. Any restore also marks its backup as *needed*, which keeps that from being removed, even to make room.
"""

import hashlib
import json
from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING

from rmqcluster.backups.deciding import choosing
from rmqcluster.backups.model.contents import NEEDED_PARAMETER, RESTORE_PARAMETER, needed_stamps
from rmqcluster.backups.model.message_choice import QueueChoice
from rmqcluster.base.commands import Command
from rmqcluster.base.text import Say
from rmqcluster.errors import BrokerUnavailable, CommandFailed, ConfigurationError

if TYPE_CHECKING:
    from rmqcluster.backups.model.backup import Backup
    from rmqcluster.backups.reading.site import BackupSite

OF_TASKS = "tasks"  # the subject of a restore without messages
OF_REHEARSAL = "rehearsal"  # All rehearsals share it, so the next one releases the point of one that was killed.
_UNREACHED = (BrokerUnavailable, CommandFailed, ConfigurationError)


def put(site: "BackupSite", cluster_id: str, at: int) -> None:
    """Mark the cluster as being restored from the backup that was taken of `cluster_id` at this Unix time."""
    _store(site, RESTORE_PARAMETER, {"of": cluster_id, "at": at})


def clear(site: "BackupSite") -> None:
    """Remove the mark, because the restore has ended or the operator has given it up."""
    _store(site, RESTORE_PARAMETER, {})


def subject(choice: QueueChoice, into: str | None = None) -> str:
    """Name what a restore of messages is about. A later restore of the same takes the place of an unfinished one."""
    return hashlib.sha256(json.dumps([sorted(set(choice.names)), choice.vhost, into]).encode()).hexdigest()[:16]


def need(site: "BackupSite", of: str, stamp: float | None) -> None:
    """Mark the backup of this Unix time as needed by the restore with the subject `of`, or with None release it."""
    stamps = needed_stamps(site.contents())
    if stamps.get(of) != stamp:
        changed = {**stamps, of: stamp}
        _store(site, NEEDED_PARAMETER, {name: value for name, value in changed.items() if value is not None})


def keep(site: "BackupSite", backup: "Backup", of: str) -> None:
    """Keep the backup from being removed. Raises OperationRefused if that has happened since it was opened."""
    need(site, of, backup.manifest.at.timestamp())
    if not backup.exists():
        need(site, of, None)
        raise choosing.refusal("that point has just been removed. Run the same command again, which chooses anew")


@contextmanager
def rehearsed(site: "BackupSite", backup: "Backup", say: Say) -> Iterator[None]:
    """Keep a point during the block, if the cluster can be told. A rehearsal has to work while that is down."""
    is_kept = False
    try:
        keep(site, backup, OF_REHEARSAL)
        is_kept = True
    except _UNREACHED as error:
        say(f"note: the point may expire meanwhile, since the cluster could not be told to keep it: {error}")
    try:
        yield
    finally:
        try:
            if is_kept and needed_stamps(site.contents()).get(OF_REHEARSAL) == backup.manifest.at.timestamp():
                need(site, OF_REHEARSAL, None)
        except _UNREACHED as error:
            say(f"note: the point is still kept ({error}). To release it:  {Command('restore --abandon')}")


def release_all(site: "BackupSite") -> None:
    _store(site, NEEDED_PARAMETER, {})


def _store(site: "BackupSite", name: str, value: dict[str, object]) -> None:
    site.ask("declare", {"global_parameters": [{"name": name, "value": value}]})
