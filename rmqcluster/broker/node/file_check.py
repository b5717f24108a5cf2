"""Detects that a broker's files have lost data, before the broker boots with them.

While the broker runs, `progress.json` on its volume records how far the Raft logs were synced. Before each boot, the
files are compared with that record. Ra, RabbitMQ's Raft library, has two *systems*, each with its own write-ahead log:
`coordination` for Khepri and the stream coordinator, and `quorum` for the quorum queues. `log_progress.py` reads one
system.

A broker is *starved* if it lacks the space, inodes, quota or descriptors for a new file. Ra then deletes a flushed
write-ahead log without creating the next one, so a missing log need not be a loss.
"""

import json
import os
import shutil
import zlib
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import asdict
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from rmqcluster.base.atomic import sync_file, write_file
from rmqcluster.base.strict_json import parse_json
from rmqcluster.broker.conf.limits import default_free_bytes
from rmqcluster.broker.node import log_progress, raft_files, replay_files, stream_files
from rmqcluster.broker.node.files import DataVolume, read_flags
from rmqcluster.broker.node.log_progress import Progress
from rmqcluster.broker.node.shortage import find_shortage
from rmqcluster.broker.node.wal_entries import WalEntries
from rmqcluster.cluster.core.disk import SUSPECT_DAYS, FileCheck
from rmqcluster.cluster.core.versions import KHEPRI

FORMAT = 1
COORDINATION = "coordination"
SYSTEMS = (COORDINATION, "quorum")
# A record is ignored if the disk's generation has risen by more than this since it was written, which takes at
# least three minutes. Such a record was left behind by a release that does not update it, or by a full disk.
GENERATIONS_BEHIND_MAX = 180


class FileChecker:
    """Keeps the record and checks the files against it. It implements the supervisor's `Files` protocol.

    Its calls wait for the disk, and raise OSError.
    """

    def __init__(self, volume: DataVolume) -> None:
        self._volume = volume
        self._systems = {name: volume.data_dir / name / volume.data_dir.name for name in SYSTEMS}
        self._watched: tuple[Path, ...] = ()  # a change to any of these calls for a new record
        self._recorded_state: object = None  # their sizes and times at the last record

    def record(self, *, was_starved: bool = False) -> None:
        """Record how far the running broker's logs reach. If nothing was written, this only stats a few files."""
        state = (self._state(), was_starved)
        if state == self._recorded_state:
            return
        recorded = self._read()
        expected = {name: log_progress.without_flushed_wal(self._systems[name], recorded[name]) for name in recorded}
        if expected != recorded and self._is_starved(was_starved):  # a starved broker may keep running without its logs
            self._advance_without_room(expected)
        else:
            self._advance(recorded)
        self._recorded_state = state

    def check(self, *, is_suspect: bool, was_starved: bool = False) -> FileCheck:
        """Compare the stopped broker's files with the record, and prepare them for the boot if nothing is lost.

        `is_suspect` says that the last boot failed on one of its files. In that case, or after a loss, the result also
        says whether there is room for a rebuild, and whether the member was rebuilt lately.

        A stream's damaged replica is only marked: the broker boots, and the monitor rebuilds that replica.
        """
        recorded = self._read()
        loss = self._loss(recorded, self._is_starved(was_starved))
        if not loss and not is_suspect:
            self._prepare_boot(recorded)
            return FileCheck()
        if not loss:
            # A suspect member boots once more. The measurements below matter if that fails, so go on after an
            # error.
            with suppress(OSError):
                self._prepare_boot(recorded)
        try:
            return FileCheck(loss, self._has_room(), self._was_rebuilt_lately())
        except OSError:
            return FileCheck(loss)

    def _prepare_boot(self, recorded: Mapping[str, Progress]) -> None:
        """Stop expecting the write-ahead logs that are gone, and mark the damaged replicas of streams."""
        without_logs = (name for name in recorded if not raft_files.numbered(self._systems[name], ".wal"))
        expected = {**recorded, **{name: log_progress.without_wal(recorded[name]) for name in without_logs}}
        try:
            if expected != recorded:  # without a log, Ra starts at number 1 again
                self._advance_without_room(expected)
        finally:
            stream_files.mark_damaged(self._volume.data_dir / "stream")

    def _advance_without_room(self, recorded: Mapping[str, Progress]) -> None:
        """Write a new record even on a full disk, by deleting the old one first if necessary.

        The old record must not stay. Once the shortage has ended, it would seem to prove that a log was lost.
        """
        try:
            self._advance(recorded)
        except OSError:
            self._volume.progress_path.unlink(missing_ok=True)  # deleting needs no free space, and makes some
            self._advance(recorded)

    def _is_starved(self, was_starved: bool) -> bool:
        return was_starved or find_shortage(self._volume.state_dir) is not None

    def _loss(self, recorded: Mapping[str, Progress], is_starved: bool) -> str:
        """Describe the first loss that the files show, or return "" if there is none."""
        with suppress(OSError):  # the logs may still show a loss
            if membership_loss := self._lost_membership(recorded):
                return membership_loss
        by_directory = {self._systems[name]: progress for name, progress in recorded.items()}
        loss = log_progress.first_loss(by_directory, is_starved=is_starved)
        return f"{loss[0].relative_to(self._volume.data_dir)} {loss[1]}" if loss else ""

    def _lost_membership(self, recorded: Mapping[str, Progress]) -> str:
        """Describe the loss of the feature flags' file or of Khepri's directory, or return "" if both are there.

        Without either of them, RabbitMQ would boot as a new cluster of one.
        """
        if COORDINATION not in recorded or not recorded[COORDINATION].replicas:
            return ""
        flags_path = self._volume.flags_path
        if not flags_path.exists():
            return f"{flags_path.name} is missing"
        configs = map(raft_files.content_of, self._systems[COORDINATION].glob("*/config"))
        if KHEPRI in (read_flags(flags_path) or ()) and not any(b"rabbitmq_metadata" in config for config in configs):
            return "the directory of the metadata store is missing"
        return ""

    def _state(self) -> object:
        """Return the sizes and modification times of the watched files."""
        states = []
        for path in self._watched:
            with suppress(FileNotFoundError):
                status = path.stat()
                states.append((status.st_size, status.st_mtime_ns))
        return states

    def _advance(self, recorded: Mapping[str, Progress]) -> None:
        """Bring the `recorded` progress up to date from the files, and write it to `progress.json`."""
        systems = self._systems
        flags_path = self._volume.flags_path
        with suppress(FileNotFoundError):
            sync_file(flags_path)  # RabbitMQ never syncs this file, so a power cut could leave it empty on all members.
        progress = {
            name: asdict(log_progress.advance(systems[name], recorded.get(name, Progress()))) for name in systems
        }
        # These two fields are stored outside `systems`, where an earlier release would reject any field that it
        # does not know.
        last_segments = {name: fields.pop("last_segments") for name, fields in progress.items()}
        entries = {name: fields.pop("entries") for name, fields in progress.items()}
        record = {
            "generation": self._volume.read_generation() or 0,
            "systems": progress,
            "last_segments": last_segments,
            "entries": entries,
        }
        content = {"format": FORMAT, "checksum": _checksum(record), "record": record}
        write_file(self._volume.progress_path, json.dumps(content).encode())
        logs = (wal for system in systems.values() for wal in raft_files.numbered(system, ".wal").values())
        tables = (system / log_progress.NAMES for system in systems.values())
        self._watched = (self._volume.generation_path, flags_path, *systems.values(), *tables, *logs)

    def _read(self) -> dict[str, Progress]:
        """Return the recorded progress of each system.

        The result is empty if the record is missing, damaged or outdated, because it then proves nothing about the
        broker's files.
        """
        try:
            content = parse_json(raft_files.content_of(self._volume.progress_path))
            record = content["record"]
            generations_behind = (self._volume.read_generation() or 0) - record["generation"]
            if (content["format"], content["checksum"]) != (FORMAT, _checksum(record)):
                return {}
            if generations_behind > GENERATIONS_BEHIND_MAX:
                return {}
            return {name: _progress(record, name) for name in SYSTEMS}
        except (ValueError, KeyError, TypeError):
            return {}

    def _has_room(self) -> bool:
        """Tell whether a second copy of the data fits, with its inodes, and without raising the default disk alarm."""
        data_dir = self._volume.data_dir
        paths = [Path(parent, name) for parent, directories, files in os.walk(data_dir) for name in directories + files]
        file_system = os.statvfs(data_dir)
        if find_shortage(self._volume.state_dir) or 0 < file_system.f_favail < len(paths):
            return False
        usage = shutil.disk_usage(data_dir)
        free_bytes = usage.free + replay_files.size_bytes(self._volume.state_dir)
        return free_bytes - sum(path.lstat().st_blocks * 512 for path in paths) >= default_free_bytes(usage.total)

    def _was_rebuilt_lately(self) -> bool:
        """Tell whether damaged data was moved aside on this volume within the last SUSPECT_DAYS."""
        try:
            rebuilt_at = datetime.fromtimestamp(self._volume.damage_path.stat().st_mtime, UTC)
        except FileNotFoundError:
            return False
        return (datetime.now(UTC) - rebuilt_at).days < SUSPECT_DAYS


def _progress(record: Mapping[str, Any], system: str) -> Progress:
    """Decode the progress of one system from the record."""
    fields = record["systems"][system]
    replicas = {name: (snapshot, last) for name, (snapshot, last) in fields["replicas"].items()}
    last_segments = record.get("last_segments", {}).get(system, {})
    entries = record.get("entries", {}).get(system)
    if entries is not None:
        entries = WalEntries(
            entries["head"], entries["end"], tuple(entries["replicas"]), tuple(entries["last_indexes"])
        )
    parsed = {"tables": tuple(fields["tables"]), "replicas": replicas}
    return Progress(**fields | parsed, last_segments=last_segments, entries=entries)


def _checksum(record: object) -> int:
    return zlib.crc32(json.dumps(record, sort_keys=True).encode())
