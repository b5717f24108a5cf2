"""How far the Raft logs of one Ra system have got, and whether their files still reach that far.

Progress is recorded only for what is synced, so a tail that a power cut tears off is never missed.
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
_UNWRITTEN = bytes(16)  # the end of a log whose space is allocated in advance, and so is still going to change


@dataclass(frozen=True, slots=True)
class Progress:
    """The synced part of the newest write-ahead log, and what earlier ones were flushed to."""

    wal: int = 0
    wal_bytes: int = 0
    wal_checksum: int = 0
    tables: tuple[str, ...] = ()
    replicas: Mapping[str, tuple[int, int]] = field(default_factory=dict)  # directory: snapshot index, last index
    flushed_before: int = 0  # the write-ahead log that was the only one when the replicas were read
    last_segments: Mapping[str, int] = field(default_factory=dict)  # directory: the segment with its last index
    entries: WalEntries | None = None  # of the synced part; None if they are not known


def advance(system: Path, known: Progress) -> Progress:
    """Syncs and adds what was written since `known`. Raises OSError, also if Ra removes a file meanwhile."""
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
    if len(logs) > 1:  # Ra deletes a log once its entries are synced in the segments
        return progress
    with_replicas = _with_replicas(system, progress)
    return with_replicas if raft_files.numbered(system, ".wal") == logs else progress


def without_flushed_wal(system: Path, known: Progress) -> Progress:
    """Stops expecting a write-ahead log if there is none, and the recorded one was flushed."""
    if not known.wal or raft_files.numbered(system, ".wal") or not _is_flushed(system, known):
        return known
    return without_wal(known)


def without_wal(known: Progress) -> Progress:
    return replace(known, wal=0, wal_bytes=0, wal_checksum=0, flushed_before=0, entries=None)


def _with_wal(wal: Path, known: Progress) -> Progress:
    with wal.open("rb") as file:
        size = os.fstat(file.fileno()).st_size
        ending = os.pread(file.fileno(), len(_UNWRITTEN), max(0, size - len(_UNWRITTEN)))
        if size <= known.wal_bytes or ending == _UNWRITTEN:
            return known
        os.fdatasync(file.fileno())
        file.seek(known.wal_bytes)
        checksum = raft_files.checksum(file, size - known.wal_bytes, known.wal_checksum)
        entries = known.entries and wal_entries.read(file.fileno(), size, known.entries)
    return replace(known, wal_bytes=size, wal_checksum=checksum, entries=entries)


def _is_numbered_anew(logs: Mapping[int, Path], known: Progress) -> bool:
    """Has Ra begun at log number 1 again, as it does when it finds none?"""
    if known.wal in logs:
        return known.entries is not None and wal_entries.is_another_log(logs[known.wal], known.entries)
    return bool(logs) and max(logs) < known.wal


def _is_flushed(system: Path, known: Progress) -> bool:
    """Are all recorded entries of the write-ahead log known to be in segments or snapshots?"""
    if known.entries is None:
        return False
    registered = _registered(system)
    for name, last in zip(known.entries.replicas, known.entries.last_indexes, strict=True):
        replica = system / name
        if name in registered and replica.is_dir():
            snapshot = max(_complete_snapshots(replica), default=0)
            if raft_files.reach(replica, snapshot).highest < last:
                return False
    return True


def _with_replicas(system: Path, known: Progress) -> Progress:
    """Segments grow only when a log is flushed. Until the next flush, only new replicas are read."""
    present = {name for name in raft_files.names_in(system) if "." not in name} & _registered(system)
    is_current = known.flushed_before == known.wal
    replicas = {name: indexes for name, indexes in known.replicas.items() if is_current and name in present}
    last_segments = {name: number for name, number in known.last_segments.items() if name in present}
    for name in sorted(present - replicas.keys()):
        with suppress(FileNotFoundError):  # its queue is being deleted, or its segments are
            if name in known.replicas and any(_replica_losses(system / name, known)):
                replicas[name] = known.replicas[name]  # the evidence has to last until the next boot
            elif raft_files.has_config(system / name):
                snapshot = _synced_snapshot(system / name)
                extent = raft_files.reach(system / name, snapshot)
                replicas[name] = (snapshot, extent.last)
                last_segments[name] = extent.segment
    tables = tuple(name for name in TABLES if name in known.tables or raft_files.is_table(system / name))
    progress = replace(known, tables=tables, replicas=replicas, flushed_before=known.wal, last_segments=last_segments)
    if progress != known:
        for name in tables:
            sync_file(system / name)
    return progress


def _complete_snapshots(replica: Path) -> dict[int, Path]:
    return {index: path for index, path in raft_files.snapshots(replica).items() if raft_files.is_snapshot(path)}


def _synced_snapshot(replica: Path) -> int:
    complete = _complete_snapshots(replica)
    snapshot = max(complete, default=0)
    if complete:
        sync_file(complete[snapshot])
    sync_directory(replica)
    return snapshot


def first_loss(known: Mapping[Path, Progress], *, is_starved: bool = False) -> tuple[Path, str] | None:
    """Finds a file of these systems that no longer has what was recorded, and says what is wrong with it.

    The broker must be down. `is_starved`: it may have been unable to create a file.
    An unreadable file raises OSError, but only if no other file shows a loss.
    """
    unreadable = None
    for losses in (check for system, progress in known.items() for check in _checks(system, progress, is_starved)):
        try:
            if loss := next(losses, None):
                return loss
        except OSError as error:
            unreadable = error
    if unreadable is not None:
        raise unreadable
    return None


def _checks(system: Path, known: Progress, is_starved: bool) -> Iterator[Iterator[tuple[Path, str]]]:
    yield _wal_losses(system, known, is_starved)
    yield from (_table_losses(system / name) for name in known.tables)
    yield _name_losses(system, known)
    yield from (_replica_losses(system / name, known) for name in sorted(known.replicas))


def _table_losses(table: Path) -> Iterator[tuple[Path, str]]:
    if not raft_files.is_table(table) and not table.with_name(f"{table.name}.TMP").exists():  # unless in repair
        yield table, "is missing or no table"


def _name_losses(system: Path, known: Progress) -> Iterator[tuple[Path, str]]:
    remaining = {name for name in known.replicas if (system / name / "config").exists()}
    # Ra leaves the directory of a replaced replica behind, so a single unnamed one proves nothing.
    if len(remaining - _registered(system)) > max(1, len(remaining) // 2):
        yield system / NAMES, "has lost most of its entries"


def _wal_losses(system: Path, known: Progress, is_starved: bool) -> Iterator[tuple[Path, str]]:
    """Ra deletes a flushed log whether or not it could create the next one.

    That the recorded entries were flushed is not enough: a deleted log may have had later ones.
    """
    logs = raft_files.numbered(system, ".wal")
    is_next_begun = any(name.endswith(".tmp") for name in raft_files.names_in(system))
    has_failed_to_roll_over = _is_numbered_anew(logs, known) if logs else is_starved or is_next_begun
    if has_failed_to_roll_over and _is_flushed(system, known):
        return
    if wal := logs.get(known.wal):
        with wal.open("rb") as file:
            size = os.fstat(file.fileno()).st_size
            if size < known.wal_bytes:
                yield wal, f"has {size} bytes, but {known.wal_bytes} were synced"
            elif raft_files.checksum(file, known.wal_bytes) != known.wal_checksum:
                yield wal, "differs from what was written"
    elif max(logs, default=0) < known.wal and not (is_next_begun and known.entries is None):
        yield system, "has lost its write-ahead log"


def _replica_losses(replica: Path, known: Progress) -> Iterator[tuple[Path, str]]:
    snapshot, last = known.replicas[replica.name]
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
    is_continued = extent.segment > known.last_segments.get(replica.name, extent.segment)
    if extent.highest < last and not is_continued:
        yield replica, f"has segments up to entry {extent.highest}, but {last} were synced"


def _is_leftover(replica: Path) -> bool:
    """Was its queue deleted? A flush at that moment writes a new segment, so that Ra cannot remove the directory."""
    return not (replica / "snapshots").exists() and replica.name not in _registered(replica.parent)


def _registered(system: Path) -> set[str]:
    return raft_files.names_in_table(system / NAMES)
