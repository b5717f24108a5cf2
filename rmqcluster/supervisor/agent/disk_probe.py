"""Finds out whether the data volume is sound, slow, hanging or failed, by a small synced write every few seconds.

A thread of its own calls `step`, since the write may hang. The loop only reads the result, through `health`.
"""

import errno
import os
from collections import deque
from collections.abc import Callable
from pathlib import Path

from rmqcluster.base.process.lock import DirectoryLock
from rmqcluster.cluster.core.disk import HANG_SECONDS, SLOW_SECONDS, DiskHealth, DiskState, Shortage
from rmqcluster.supervisor.agent.ports import Clock

PROBE_SECONDS = 5.0
SLOW_PROBES = 3  # the disk counts as slow after this many slow probes in a row
FILE_NAME = "probe"
# These errors do not show whether the device works. A missing directory may be a volume that was unmounted after
# it had failed.
_INCONCLUSIVE = frozenset(
    {errno.ENOSPC, errno.EDQUOT, errno.EMFILE, errno.ENFILE, errno.ENOMEM, errno.EACCES, errno.EPERM, errno.ENOENT}
)


class DiskProbe:
    def __init__(
        self,
        volume: Path,
        directory: Path,
        lock: DirectoryLock,
        clock: Clock,
        find_shortage: Callable[[Path], Shortage | None] = lambda _directory: None,
    ) -> None:
        """Probe a file in `directory`, our own on the volume. `volume` is the path that messages show."""
        self._volume = str(volume)
        self._file = directory / FILE_NAME
        self._lock = lock
        self._clock = clock
        self._find_shortage = find_shortage
        self._health: DiskHealth | None = None
        self._writing_since: float | None = None
        self._durations: deque[float] = deque([0.0], maxlen=SLOW_PROBES)
        self._may_release_lock = False  # true while the disk is unusable and no broker runs

    def health(self, is_broker_down: bool) -> DiskHealth | None:
        """Return what the probes have shown, or None if they have shown nothing yet. This never blocks.

        A write that has lasted HANG_SECONDS counts as hanging, even if it is the first. `is_broker_down` tells the
        probe whether it may release the directory lock of a failed disk.
        """
        writing_since = self._writing_since
        if writing_since is not None and self._clock.monotonic() - writing_since >= HANG_SECONDS:
            return DiskHealth(DiskState.HANGING, self._volume)
        health = self._health
        self._may_release_lock = is_broker_down and health is not None and health.is_unusable
        return health

    def step(self) -> float:
        """Probe the disk once, and retake a released lock if the write works. Return the seconds to the next probe."""
        began_at = self._clock.monotonic()
        self._writing_since = began_at
        try:
            self._write()
            self._lock.resume()
        except OSError as error:
            self._note_failure(error)
        else:
            self._durations.append(self._clock.monotonic() - began_at)
            state = DiskState.SLOW if min(self._durations) >= SLOW_SECONDS else DiskState.OK
            self._health = self._shortage() or DiskHealth(state, self._volume)
        finally:
            self._writing_since = None
        return PROBE_SECONDS

    def _note_failure(self, error: OSError) -> None:
        """Update the health after a failed probe. An inconclusive error never clears an earlier failure."""
        reason = error.strerror or str(error)
        is_blank = self._health is None and error.errno == errno.ENOENT
        has_failed = self._health is not None and self._health.is_unusable
        if error.errno not in _INCONCLUSIVE:
            self._health = DiskHealth(DiskState.FAILED, self._volume, reason)
            if self._may_release_lock:
                self._lock.suspend()  # the open lock file would keep the operator from unmounting the volume
        elif not is_blank and not has_failed:
            self._health = self._shortage() or DiskHealth(DiskState.UNKNOWN, self._volume, reason)

    def _shortage(self) -> DiskHealth | None:
        """Return the health of a volume that is out of space, inodes or quota, or None if it takes new files.

        The state is UNKNOWN, because readers take a state that they do not know for a failed disk.
        """
        shortage = self._find_shortage(self._file.parent)
        return DiskHealth(DiskState.UNKNOWN, self._volume, f"run out of {shortage}", shortage) if shortage else None

    def _write(self) -> None:
        """Write and sync the probe file. It overwrites the same block each time, which needs no free space."""
        descriptor = os.open(self._file, os.O_WRONLY | os.O_CREAT | os.O_NOFOLLOW, 0o600)
        try:
            os.write(descriptor, b"rmqcluster checks that this volume takes writes\n")
            os.fdatasync(descriptor)
        finally:
            os.close(descriptor)
