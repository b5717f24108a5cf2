"""Measures how far the Raft logs of one Ra system reach, and later checks that their files still reach that far.

Ra is RabbitMQ's Raft library, and a *system* is one of its data directories. All replicas in a system append to one
numbered write-ahead log (WAL). When that is full, Ra starts the next one, *flushes* the entries into the segment files
in each replica's own directory, and deletes the old log. A snapshot replaces a replica's entries up to its index.

`advance` updates a `Progress` while the broker runs, and `first_loss` compares the files with it before a boot. The
parameter `known` is the progress recorded so far. Only synced data is recorded, so an unsynced tail that a power cut
tears off is never taken for a loss.
"""

import os
from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from pathlib import Path

from rmqcluster.base.atomic import sync_directory, sync_file
from rmqcluster.broker.node import raft_files, wal_entries
from rmqcluster.broker.node.wal_entries import WalEntries

NAMES = "names.dets"  # Ra ignores the files of a replica that this table does not name
TABLES = (NAMES, "meta.dets")
_UNWRITTEN = bytes(16)  # a log that ends like this was preallocated, so its contents are still going to change


@dataclass(frozen=True, slots=True)
class Progress:
    """What is known to be on the disk: the synced part of the newest write-ahead log, and each replica's extent."""

    wal: int = 0  # the number of the newest write-ahead log; 0 if none is expected
    wal_bytes: int = 0  # how much of it is synced
    wal_checksum: int = 0  # the CRC-32 of those bytes
    tables: tuple[str, ...] = ()  # those of TABLES that have been seen
    replicas: Mapping[str, tuple[int, int]] = field(default_factory=dict)  # by directory: snapshot and last index
    flushed_before: int = 0  # all logs before this number had been flushed when the replicas were read
    last_segments: Mapping[str, int] = field(default_factory=dict)  # by directory: the segment with the last index
    entries: WalEntries | None = None  # what the synced part holds; None if that is unknown


def advance(system: Path, known: Progress) -> Progress:
    """Sync what was written since `known`, and return the progress that includes it.

    Raises OSError, also if Ra removes a file meanwhile.
    """
    logs = raft_files.numbered(system, ".wal")
    if _is_numbered_anew(logs, known) and _is_flushed(system, known):
        known = without_wal(known)
    if not logs or max(logs) < known.wal:
        return known
    newest = max(logs)
    if newest != known.wal:
        known = replace(known, wal=newest, wal_bytes=0, wal_checksum=0, entries=WalEntries())
        sync_directory(system)
    progress = _with_wal(logs[newest], known)
    if len(logs) > 1:  # an older log is still being flushed, so the segments are not final
        return progress
    with_replicas = _with_replicas(system, progress)
    return with_replicas if raft_files.numbered(system, ".wal") == logs else progress


def without_flushed_wal(system: Path, known: Progress) -> Progress:
    """Return `known` without its write-ahead log if no log exists and the recorded one was flushed, else unchanged."""
    if not known.wal or raft_files.numbered(system, ".wal") or not _is_flushed(system, known):
        return known
    return without_wal(known)


def without_wal(known: Progress) -> Progress:
    """Return `known` changed so that it expects no write-ahead log."""
    return replace(known, wal=0, wal_bytes=0, wal_checksum=0, flushed_before=0, entries=None)


def _with_wal(wal: Path, recorded: Progress) -> Progress:
    """Sync the write-ahead log, and extend the progress by what was appended to it."""
    with wal.open("rb") as file:
        size = os.fstat(file.fileno()).st_size
        ending = os.pread(file.fileno(), len(_UNWRITTEN), max(0, size - len(_UNWRITTEN)))
        if size <= recorded.wal_bytes or ending == _UNWRITTEN:
            return recorded
        os.fdatasync(file.fileno())
        file.seek(recorded.wal_bytes)
        checksum = raft_files.checksum(file, size - recorded.wal_bytes, recorded.wal_checksum)
        entries = recorded.entries and wal_entries.read(file.fileno(), size, recorded.entries)
    return replace(recorded, wal_bytes=size, wal_checksum=checksum, entries=entries)


def _is_numbered_anew(logs: Mapping[int, Path], recorded: Progress) -> bool:
    """Tell whether Ra has started again at log number 1, as it does when it finds no log."""
    if recorded.wal in logs:
        return recorded.entries is not None and wal_entries.is_another_log(logs[recorded.wal], recorded.entries)
    return bool(logs) and max(logs) < recorded.wal


def _is_flushed(system: Path, recorded: Progress) -> bool:
    """Tell whether all recorded entries of the write-ahead log are known to be in segments or snapshots."""
    if recorded.entries is None:
        return False
    registered = _registered(system)
    for name, last in zip(recorded.entries.replicas, recorded.entries.last_indexes, strict=True):
        replica = system / name
        if name in registered and replica.is_dir():
            snapshot = max(_complete_snapshots(replica), default=0)
            if raft_files.reach(replica, snapshot).highest < last:
                return False
    return True


def _with_replicas(system: Path, recorded: Progress) -> Progress:
    """Return the progress with each replica's current snapshot and last index, and with the tables that exist.

    Segments grow only when a log is flushed. So until the next flush, only new replicas are read.
    """
    present = {name for name in raft_files.names_in(system) if "." not in name} & _registered(system)
    is_current = recorded.flushed_before == recorded.wal
    replicas = {name: indexes for name, indexes in recorded.replicas.items() if is_current and name in present}
    last_segments = {name: number for name, number in recorded.last_segments.items() if name in present}
    for name in sorted(present - replicas.keys()):
        with suppress(FileNotFoundError):  # Ra is just deleting this replica, or some of its segments
            if name in recorded.replicas and any(_replica_losses(system / name, recorded)):
                replicas[name] = recorded.replicas[name]  # keep the old record, so that the next boot notices the loss
            elif raft_files.has_config(system / name):
                snapshot = _synced_snapshot(system / name)
                extent = raft_files.reach(system / name, snapshot)
                replicas[name] = (snapshot, extent.last)
                last_segments[name] = extent.segment
    tables = tuple(name for name in TABLES if name in recorded.tables or raft_files.is_table(system / name))
    progress = replace(
        recorded, tables=tables, replicas=replicas, flushed_before=recorded.wal, last_segments=last_segments
    )
    if progress != recorded:
        for name in tables:
            sync_file(system / name)
    return progress


def _complete_snapshots(replica: Path) -> dict[int, Path]:
    return {index: path for index, path in raft_files.snapshots(replica).items() if raft_files.is_snapshot(path)}


def _synced_snapshot(replica: Path) -> int:
    """Sync the replica's newest complete snapshot, and return its index, or 0 if it has none."""
    complete = _complete_snapshots(replica)
    snapshot = max(complete, default=0)
    if complete:
        sync_file(complete[snapshot])
    sync_directory(replica)
    return snapshot


def first_loss(known: Mapping[Path, Progress], *, is_starved: bool = False) -> tuple[Path, str] | None:
    """Return the first file that no longer holds what was recorded, and what is wrong with it. None if all is well.

    `known` has the progress of each system, by its directory. The broker must be down. `is_starved` says that it may
    have been unable to create a file. An unreadable file raises OSError, but only if no other file shows a loss.
    """
    read_error = None
    for losses in (check for system, progress in known.items() for check in _checks(system, progress, is_starved)):
        try:
            if loss := next(losses, None):
                return loss
        except OSError as error:
            read_error = error
    if read_error is not None:
        raise read_error
    return None


def _checks(system: Path, recorded: Progress, is_starved: bool) -> Iterator[Iterator[tuple[Path, str]]]:
    """Yield the checks of one system. Each is a lazy iterator of losses, so that it can fail on its own."""
    yield _wal_losses(system, recorded, is_starved)
    yield from (_table_losses(system / name) for name in recorded.tables)
    yield _name_losses(system, recorded)
    yield from (_replica_losses(system / name, recorded) for name in sorted(recorded.replicas))


def _table_losses(table: Path) -> Iterator[tuple[Path, str]]:
    # A .TMP file beside the table means that dets is repairing it.
    if not raft_files.is_table(table) and not table.with_name(f"{table.name}.TMP").exists():
        yield table, "is missing or no table"


def _name_losses(system: Path, recorded: Progress) -> Iterator[tuple[Path, str]]:
    """Yield a loss if Ra's table of names lacks most of the recorded replicas that still exist."""
    remaining = {name for name in recorded.replicas if (system / name / "config").exists()}
    # Ra leaves the directory of a replaced replica behind, so a single one that the table lacks proves nothing.
    if len(remaining - _registered(system)) > max(1, len(remaining) // 2):
        yield system / NAMES, "has lost most of its entries"


def _wal_losses(system: Path, recorded: Progress, is_starved: bool) -> Iterator[tuple[Path, str]]:
    """Yield a loss if the recorded write-ahead log is shorter, has changed, or is gone without a successor.

    Ra deletes a flushed log even if it could not create the next one. So a missing log is excused if there is a sign of
    that failure, and its recorded entries were flushed. The flush alone is not enough, because a log that somebody
    deleted may have had later entries.
    """
    logs = raft_files.numbered(system, ".wal")
    is_next_begun = any(name.endswith(".tmp") for name in raft_files.names_in(system))
    has_failed_to_roll_over = _is_numbered_anew(logs, recorded) if logs else is_starved or is_next_begun
    if has_failed_to_roll_over and _is_flushed(system, recorded):
        return
    if wal := logs.get(recorded.wal):
        with wal.open("rb") as file:
            size = os.fstat(file.fileno()).st_size
            if size < recorded.wal_bytes:
                yield wal, f"has {size} bytes, but {recorded.wal_bytes} were synced"
            elif raft_files.checksum(file, recorded.wal_bytes) != recorded.wal_checksum:
                yield wal, "differs from what was written"
    elif max(logs, default=0) < recorded.wal and not (is_next_begun and recorded.entries is None):
        yield system, "has lost its write-ahead log"


def _replica_losses(replica: Path, recorded: Progress) -> Iterator[tuple[Path, str]]:
    """Yield a loss if the replica lacks its configuration, its recorded snapshot, or recorded entries after that."""
    snapshot, last = recorded.replicas[replica.name]
    if not replica.is_dir():
        return  # its queue was deleted
    if not raft_files.has_config(replica):
        # Short-lived queues are often caught half deleted, before the table has dropped their names.
        if (replica / "config").exists() or (last and not _is_leftover(replica)):
            yield replica / "config", "is missing or incomplete"
        return
    snapshots = raft_files.snapshots(replica)
    if max(snapshots, default=0) > snapshot:
        return  # Ra may have dropped any of the recorded segments since
    if snapshot and not (snapshot in snapshots and raft_files.is_snapshot(snapshots[snapshot])):
        yield replica / "snapshots", f"has lost the snapshot at entry {snapshot}"
        return
    extent = raft_files.reach(replica, snapshot)
    # Ra 3 deletes segments whose uncommitted entries a new leader has overwritten, so a sound log can get shorter.
    # It then goes on in a later segment without a gap, whereas a loss leaves one.
    is_continued = extent.segment > recorded.last_segments.get(replica.name, extent.segment)
    if extent.highest < last and not is_continued:
        yield replica, f"has segments up to entry {extent.highest}, but {last} were synced"


def _is_leftover(replica: Path) -> bool:
    """Tell whether the directory belongs to a deleted queue.

    If a flush writes a new segment while the queue is being deleted, Ra cannot remove the directory.
    """
    return not (replica / "snapshots").exists() and replica.name not in _registered(replica.parent)


def _registered(system: Path) -> set[str]:
    """Return the directory names of the replicas that Ra's table of names lists."""
    return raft_files.names_in_table(system / NAMES)
