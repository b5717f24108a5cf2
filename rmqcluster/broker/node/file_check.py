"""Keeps `progress.json` up to date while the broker runs, and compares the broker's files with it before each boot."""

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
from rmqcluster.broker.node import log_progress, raft_files, stream_files
from rmqcluster.broker.node.files import DataVolume, read_flags
from rmqcluster.broker.node.log_progress import Progress
from rmqcluster.broker.node.shortage import find_shortage
from rmqcluster.broker.node.wal_entries import WalEntries
from rmqcluster.cluster.core.disk import SUSPECT_DAYS, FileCheck
from rmqcluster.cluster.core.versions import KHEPRI

FORMAT = 1
COORDINATION = "coordination"
SYSTEMS = (COORDINATION, "quorum")
# About three minutes of running. An older record was left behind by a release that does not update it, or a full disk.
GENERATIONS_BEHIND_MAX = 180


class FileChecker:
    """Port `Files`. Its calls wait for the disk, and raise OSError."""

    def __init__(self, volume: DataVolume) -> None:
        self._volume = volume
        self._systems = {name: volume.data_dir / name / volume.data_dir.name for name in SYSTEMS}
        self._watched: tuple[Path, ...] = ()
        self._recorded_state: object = None

    def record(self, *, was_starved: bool = False) -> None:
        """Record how far the logs have got. At rest, this only looks at the times of a few files."""
        state = (self._state(), was_starved)
        if state == self._recorded_state:
            return
        known = self._read()
        expected = {name: log_progress.without_flushed_wal(self._systems[name], known[name]) for name in known}
        if expected != known and self._is_starved(was_starved):  # a broker may run on without its logs
            self._advance_without_room(expected)
        else:
            self._advance(known)
        self._recorded_state = state

    def check(self, *, is_suspect: bool, was_starved: bool = False) -> FileCheck:
        """Look for a loss. Only for lost or suspect files is it measured whether a rebuild has room.

        A stream's damaged replica is only marked: the broker boots, and the monitor rebuilds that replica.
        """
        known = self._read()
        loss = self._loss(known, self._is_starved(was_starved))
        if not loss and not is_suspect:
            self._prepare_boot(known)
            return FileCheck()
        if not loss:
            with suppress(OSError):  # a suspect member boots once more, and the measurements matter if that fails
                self._prepare_boot(known)
        try:
            return FileCheck(loss, self._has_room(), self._was_rebuilt_lately())
        except OSError:
            return FileCheck(loss)

    def _prepare_boot(self, known: Mapping[str, Progress]) -> None:
        without_logs = (name for name in known if not raft_files.numbered(self._systems[name], ".wal"))
        expected = {**known, **{name: log_progress.without_wal(known[name]) for name in without_logs}}
        try:
            if expected != known:  # without a log, Ra starts at number 1 again
                self._advance_without_room(expected)
        finally:
            stream_files.mark_damaged(self._volume.data_dir / "stream")

    def _advance_without_room(self, known: Mapping[str, Progress]) -> None:
        """Replace a record that must not stay: once a shortage has ended, it would prove the loss of a log."""
        try:
            self._advance(known)
        except OSError:
            self._volume.progress_path.unlink(missing_ok=True)  # needs no room, and makes some
            self._advance(known)

    def _is_starved(self, was_starved: bool) -> bool:
        return was_starved or find_shortage(self._volume.state_dir) is not None

    def _loss(self, known: Mapping[str, Progress], is_starved: bool) -> str:
        with suppress(OSError):  # the logs may still show a loss
            if lost := self._lost_membership(known):
                return lost
        by_directory = {self._systems[name]: progress for name, progress in known.items()}
        loss = log_progress.first_loss(by_directory, is_starved=is_starved)
        return f"{loss[0].relative_to(self._volume.data_dir)} {loss[1]}" if loss else ""

    def _lost_membership(self, known: Mapping[str, Progress]) -> str:
        """Without either of these files, RabbitMQ boots as a new cluster of one."""
        if COORDINATION not in known or not known[COORDINATION].replicas:
            return ""
        flags = self._volume.flags_path
        if not flags.exists():
            return f"{flags.name} is missing"
        configs = map(raft_files.content_of, self._systems[COORDINATION].glob("*/config"))
        if KHEPRI in (read_flags(flags) or ()) and not any(b"rabbitmq_metadata" in config for config in configs):
            return "the directory of the metadata store is missing"
        return ""

    def _state(self) -> object:
        states = []
        for path in self._watched:
            with suppress(FileNotFoundError):
                status = path.stat()
                states.append((status.st_size, status.st_mtime_ns))
        return states

    def _advance(self, known: Mapping[str, Progress]) -> None:
        systems = self._systems
        flags = self._volume.flags_path
        with suppress(FileNotFoundError):
            sync_file(flags)  # RabbitMQ never does, so a power cut could leave it empty on all members
        progress = {name: asdict(log_progress.advance(systems[name], known.get(name, Progress()))) for name in systems}
        # Beside the systems, in which an earlier release accepts no further field.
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
        self._watched = (self._volume.generation_path, flags, *systems.values(), *tables, *logs)

    def _read(self) -> dict[str, Progress]:
        """A record that is damaged itself, or out of date, is no evidence against the broker's files."""
        try:
            content = parse_json(raft_files.content_of(self._volume.progress_path))
            record = content["record"]
            behind = (self._volume.read_generation() or 0) - record["generation"]
            if (content["format"], content["checksum"]) != (FORMAT, _checksum(record)):
                return {}
            return {} if behind > GENERATIONS_BEHIND_MAX else {name: _progress(record, name) for name in SYSTEMS}
        except (ValueError, KeyError, TypeError):
            return {}

    def _has_room(self) -> bool:
        """Does a second copy of the data fit, with its inodes, and without raising the default disk alarm?"""
        data = self._volume.data_dir
        paths = [Path(parent, name) for parent, directories, files in os.walk(data) for name in directories + files]
        inodes = os.statvfs(data)
        if find_shortage(self._volume.state_dir) or 0 < inodes.f_favail < len(paths):
            return False
        usage = shutil.disk_usage(data)
        return usage.free - sum(path.lstat().st_blocks * 512 for path in paths) >= default_free_bytes(usage.total)

    def _was_rebuilt_lately(self) -> bool:
        try:
            rebuilt_at = datetime.fromtimestamp(self._volume.damage_path.stat().st_mtime, UTC)
        except FileNotFoundError:
            return False
        return (datetime.now(UTC) - rebuilt_at).days < SUSPECT_DAYS


def _progress(record: Mapping[str, Any], system: str) -> Progress:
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
