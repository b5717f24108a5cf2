"""Schedules the detection of damaged broker files.

While the broker runs, a thread records how far its Raft logs reach. While it is down, that thread compares the files
with the record, and the next boot waits for the result. `broker/node/file_check.py` does the actual reading.
"""

from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass

from rmqcluster.cluster.core.disk import Disk, DiskKind, FileCheck
from rmqcluster.cluster.core.model import BrokerPhase, BrokerState
from rmqcluster.supervisor.agent.journal import Journal
from rmqcluster.supervisor.agent.ports import Files

RECORD_SECONDS = 5.0
RECHECK_SECONDS = 30.0  # a bad result is checked again, because the operator may put a file back or make room


@dataclass(frozen=True, slots=True)
class _Request:
    """The circumstances of one check. When any of them changes, the files are checked again."""

    down_since: float
    accepted_at: float | None  # when the operator last chose to boot with damaged files
    is_suspect: bool  # the last boot failed because of one of the broker's files, or the marker records damage


class FileWatch:
    """Connects the loop, which calls `follow` to request a check and get its result, to the thread in `step`."""

    def __init__(self, files: Files, journal: Journal) -> None:
        self._files = files
        self._journal = journal
        self._is_recording = False
        self._was_starved = False  # the broker lately lacked the space, inodes, quota or descriptors for a file
        self._request: _Request | None = None
        self._answer: tuple[_Request, FileCheck] | None = None
        self.wake: Callable[[], None] = lambda: None
        self.on_answer: Callable[[], None] = lambda: None

    def follow(self, disk: Disk | None, broker: BrokerState, accepted_at: float | None) -> FileCheck | None:
        """Tell the thread what to do now, and return the result of the check since the broker's exit.

        This never blocks.

        Returns None while that check is pending, and an empty result if none is needed: the broker runs, or the disk
        has no member's data. `disk` is None while the disk is unusable. A new `accepted_at` leads to a new check.
        """
        self._was_starved = broker.was_starved
        has_member_data = disk is not None and disk.kind is DiskKind.DATA
        self._is_recording = has_member_data and broker.phase is not BrokerPhase.DOWN
        if not has_member_data or self._is_recording:
            if self._request is not None:
                self._request = None
                self.wake()
            return FileCheck()
        was_damaged = disk is not None and disk.marker is not None and bool(disk.marker.damage)
        is_suspect = was_damaged or bool(broker.exits and broker.exits[-1].damage)
        request = _Request(broker.since, accepted_at, is_suspect)
        if request != self._request:
            self._request = request
            self.wake()
        answer = self._answer
        return answer[1] if answer is not None and answer[0] is self._request else None

    def step(self) -> float:
        """Check the files if that is requested, or else record their progress.

        Return the seconds until the next step.
        """
        request = self._request
        if request is None:
            if self._is_recording:
                with suppress(OSError):  # the next step tries again, and a full or failing disk is reported elsewhere
                    self._files.record(was_starved=self._was_starved)
            return RECORD_SECONDS
        answer = self._answer
        if answer is None or answer[0] is not request:
            # If the check itself fails, let the broker boot and find out.
            self._answer = (request, self._check(request) or FileCheck())
        elif answer[1] != FileCheck():  # only a bad result is checked again
            self._answer = (request, self._check(request) or answer[1])
        self.on_answer()
        return RECHECK_SECONDS

    def _check(self, request: _Request) -> FileCheck | None:
        """Check the files. If the check itself fails, log that and return None."""
        try:
            return self._files.check(is_suspect=request.is_suspect, was_starved=self._was_starved)
        except OSError as error:
            self._journal.say(f"the broker's files could not be checked: {error}", kind="trouble")
        except Exception as error:  # a bug of ours must not keep all brokers from booting
            self._journal.bug("the check of the broker's files", error)
        return None
