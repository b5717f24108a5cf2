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
from rmqcluster.broker.node import log_progress, raft_files
from rmqcluster.broker.node.files import DataVolume, read_flags
from rmqcluster.broker.node.log_progress import Progress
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

    def record(self) -> None:
        """Record how far the logs have got. At rest, this only looks at the times of a few files."""
        state = self._state()
        if state != self._recorded_state:
            self._advance(self._read())
            self._recorded_state = state

    def check(self, *, is_suspect: bool) -> FileCheck:
        """Look for a loss. Only for lost or suspect files is it measured whether a rebuild has room."""
        known = self._read()
        loss = self._loss(known)
        if loss or is_suspect:
            try:
                return FileCheck(loss, self._has_room(), self._was_rebuilt_lately())
            except OSError:
                return FileCheck(loss)
        numbered = {name: known[name] for name in known if raft_files.numbered(self._systems[name], ".wal")}
        if numbered != known:  # without a log, Ra starts at number 1 again
            self._advance(numbered)
        return FileCheck()

    def _loss(self, known: Mapping[str, Progress]) -> str:
        with suppress(OSError):  # the logs may still show a loss
            if lost := self._lost_membership(known):
                return lost
        loss = log_progress.first_loss({self._systems[name]: progress for name, progress in known.items()})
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
        record = {
            "generation": self._volume.read_generation() or 0,
            "systems": progress,
            "last_segments": last_segments,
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
        """Does a second copy of the data fit, without raising the disk alarm at its default limit?"""
        data = self._volume.data_dir
        files = (Path(directory, name) for directory, _, names in os.walk(data) for name in names)
        usage = shutil.disk_usage(data)
        return usage.free - sum(file.lstat().st_blocks * 512 for file in files) >= default_free_bytes(usage.total)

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
    return Progress(
        **fields | {"tables": tuple(fields["tables"]), "replicas": replicas, "last_segments": last_segments}
    )


def _checksum(record: object) -> int:
    return zlib.crc32(json.dumps(record, sort_keys=True).encode())
