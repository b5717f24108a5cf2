"""Keeps this member's replay log: one thread links and deletes its files, and another has checkpoints written.

The first never waits for the broker. So it misses no log of a busy one, and makes room also while none runs.
"""

import math
import os
import random
import select
import shutil
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path

from rmqcluster.base.atomic import delete
from rmqcluster.base.config.settings import Settings
from rmqcluster.base.process import syscalls
from rmqcluster.broker.conf.limits import default_free_bytes
from rmqcluster.broker.node.files import DataVolume
from rmqcluster.broker.node.replay_checkpoints import CheckpointWriter
from rmqcluster.broker.node.replay_files import ReplayFiles
from rmqcluster.cluster.core import replay_log
from rmqcluster.cluster.core.model import BrokerPhase, Observation
from rmqcluster.cluster.core.replay_log import FileName, KeptFile, ReplayLogState
from rmqcluster.cluster.core.versions import REPLAY_LOG
from rmqcluster.errors import BrokerUnavailable, CommandFailed

LOOK_SECONDS = 1.0  # between two looks at the free space, and at the logs' growth
REVIEW_SECONDS = 10.0  # between two reviews of all files, unless a log was begun or the disk is short of room
HOLD_SECONDS = 24 * 3600
FAILURES_NAMED = 10  # so many in a row, since single ones are normal while a broker stops
Observed = Callable[[], Observation | None]


class ReplayLogKeeper:
    """A thread of its own calls `step`."""

    def __init__(self, settings: Settings, volume: DataVolume, observed: Observed) -> None:
        self.files: ReplayFiles | None = None  # None while no new log is kept
        self.state: ReplayLogState | None = None
        self.alarm_bytes: int | None = None  # the limit of the broker's disk alarm, once that has told it
        self.is_short = False  # The disk has no room for the replay log.
        self._settings = settings
        self._volume = volume
        self._observed = observed
        self._system = volume.data_dir / "quorum" / settings.node
        self._events: int | None = None
        self._reviewed_logs: set[tuple[Path, int]] = set()
        self._reviewed_at = -math.inf
        self._ticked_at = time.monotonic()

    def step(self) -> float:
        o = self._observed()
        if o is None or o.disk.marker is None:
            return LOOK_SECONDS
        files = ReplayFiles(self._volume.state_dir, self._system, o.disk.marker.cluster_id)
        try:
            if not self._settings.replay_hours:
                delete(files.directory.parent)
                return replay_log.ROUND_SECONDS
            self._watch_for_logs()  # before the look, or a log that begins just after that would be missed
            self._look(files, is_linking=REPLAY_LOG.works_on(o.broker.version))
            self._await_new_log()
        except OSError as error:
            self.state = ReplayLogState(None, 0, f"{error.filename or files.directory}: {error.strerror}")
            return LOOK_SECONDS
        return 0

    def _look(self, files: ReplayFiles, *, is_linking: bool) -> None:
        logs = {(path, status.st_ino) for path, status in files.logs_in_use().items()}
        is_due = logs != self._reviewed_logs or time.monotonic() - self._reviewed_at >= REVIEW_SECONDS
        files.settle_other_clusters()
        if is_due or self._spare_bytes() < 0:
            try:
                if is_linking:
                    files.link()
            finally:  # A full disk may refuse the link.
                self._review(files, is_linking=is_linking)
            self._reviewed_logs, self._reviewed_at = logs, time.monotonic()

    def _spare_bytes(self) -> int:
        """Return the free space beyond the disk alarm's limit, and beyond a margin that outlasts a look by far."""
        disk = shutil.disk_usage(self._volume.state_dir)
        margin_bytes = default_free_bytes(disk.total)
        return disk.free - margin_bytes - (margin_bytes if self.alarm_bytes is None else self.alarm_bytes)

    def _review(self, files: ReplayFiles, *, is_linking: bool) -> None:
        """Delete what has expired or does not fit. A hold gives way only once nothing else is left."""
        now, kept, spare_bytes = datetime.now(UTC).timestamp(), files.files(), self._spare_bytes()
        share_bytes = shutil.disk_usage(self._volume.state_dir).total * replay_log.VOLUME_SHARE
        room_bytes = min(share_bytes / self._settings.members_per_host, replay_log.own_bytes(kept) + spare_bytes)
        kept_seconds = 3600 * (self._settings.replay_hours or 0)
        expiry_time = self._expiry_time(files, kept, now, kept_seconds)
        going = replay_log.surplus(kept, expiry_time - kept_seconds, int(room_bytes))
        for file in going:
            files.remove(file)
        for directory, status in files.holds().items():
            if (room_bytes < 0 and not going) or expiry_time - status.st_mtime > HOLD_SECONDS:
                delete(directory)
        kept = files.files()
        self.is_short = room_bytes < 0
        trouble = "its disk has no room" if self.is_short else ""
        size_bytes = replay_log.own_bytes(kept) + files.held_bytes()
        self.state = ReplayLogState(replay_log.reach_seconds(kept, now), size_bytes, trouble) if is_linking else None
        self.files = files if is_linking else None

    def _expiry_time(self, files: ReplayFiles, kept: list[KeptFile], now: float, kept_seconds: float) -> float:
        times = [*(file.changed_at for file in kept), *(status.st_mtime for status in files.holds().values())]
        longest_seconds = max(kept_seconds + replay_log.ROUND_SECONDS, HOLD_SECONDS)
        ticked_at, self._ticked_at = self._ticked_at, time.monotonic()
        moment = replay_log.expiry_time(files.clock() or now, self._ticked_at - ticked_at, now, times, longest_seconds)
        with suppress(OSError):  # The disk may be full, and then needs this review most.
            files.set_clock(moment)
        return moment

    def _watch_for_logs(self) -> None:
        with suppress(OSError):  # The directory may not exist yet, and a host has only so many watches.
            self._events = syscalls.inotify_init() if self._events is None else self._events
            syscalls.inotify_watch_arrivals(self._events, self._system)

    def _await_new_log(self) -> None:
        """Wait until RabbitMQ begins a log, or until the next look. Under load, a log may last less than that."""
        waiting = select.poll()
        if self._events is not None:
            waiting.register(self._events, select.POLLIN)
        for descriptor, _ in waiting.poll(1000 * LOOK_SECONDS):
            os.read(descriptor, 2**16)


@dataclass(slots=True)
class _Round:
    path: Path
    began_at: float
    cost_bytes: int
    # The members' logs grow alike. If two followers copied a long queue's state at once, its clients would wait.
    pace: float
    grown_bytes: int = 0


class CheckpointWatch:
    """A thread of its own calls `step`. It asks the broker nothing while the logs do not grow."""

    def __init__(self, keeper: ReplayLogKeeper, writer: CheckpointWriter, observed: Observed) -> None:
        self._keeper = keeper
        self._writer = writer
        self._observed = observed
        self._boot: float | None = None  # that of the broker into which the code was loaded
        self._announced: tuple[Path, int] | None = None
        self._round: _Round | None = None
        self._sizes: dict[int, int] = {}  # of RabbitMQ's logs at the last look, by inode
        self._is_lacking = False
        self._failures: list[str] = []

    def state(self) -> ReplayLogState | None:
        """Return what the member announces, or None if it keeps no replay log."""
        state, failures = self._keeper.state, self._failures
        if state is None or state.trouble or len(failures) < FAILURES_NAMED:
            return state
        return ReplayLogState(state.reach_seconds, state.size_bytes, f"it gets no checkpoints: {failures[-1]}")

    def step(self) -> float:
        o, files, state = self._observed(), self._keeper.files, self._keeper.state
        if o is None or files is None or state is None or o.broker.phase is not BrokerPhase.READY:
            return LOOK_SECONDS
        try:
            if self._boot != o.broker.since:
                self._writer.load()
                self._boot, self._announced, self._round = o.broker.since, None, None
            if self._announced != (files.directory, state.size_bytes):
                self._keeper.alarm_bytes = self._writer.announce(files.directory, state.size_bytes)
                self._announced = (files.directory, state.size_bytes)
            if not self._keeper.is_short:
                self._save(files)
        except (CommandFailed, BrokerUnavailable, OSError) as error:
            self._boot = None  # Its file may end in the middle of a record.
            self._failures = [*self._failures[-FAILURES_NAMED:], str(error)]
            return LOOK_SECONDS * len(self._failures)
        self._failures = []
        return LOOK_SECONDS

    def _save(self, files: ReplayFiles) -> None:
        sizes = {status.st_ino: status.st_size for status in files.logs_in_use().values()}
        grown_bytes = sum(max(0, size - self._sizes.get(inode, 0)) for inode, size in sizes.items())
        self._sizes = sizes
        last, now = self._round, time.monotonic()
        if last is not None and last.path.exists():
            last.grown_bytes += grown_bytes
            if not replay_log.is_round_due(last.grown_bytes * last.pace, last.cost_bytes, now - last.began_at):
                if grown_bytes or self._is_lacking:
                    cost_bytes, self._is_lacking = self._writer.save(last.path, is_round=False)
                    last.cost_bytes += cost_bytes
                return
        if kept := files.files():
            path = files.directory / str(FileName(kept[-1].name.number, round(1000 * datetime.now(UTC).timestamp())))
            cost_bytes, self._is_lacking = self._writer.save(path, is_round=True)
            self._round = _Round(path, now, cost_bytes, random.uniform(0.6, 1))
