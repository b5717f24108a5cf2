"""Checks the broker's files before each boot, and records their progress while it runs. Both happen off the loop."""

from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass

from rmqcluster.cluster.core.disk import Disk, DiskKind, FileCheck
from rmqcluster.cluster.core.model import BrokerPhase, BrokerState
from rmqcluster.supervisor.agent.journal import Journal
from rmqcluster.supervisor.agent.ports import Files

RECORD_SECONDS = 5.0
RECHECK_SECONDS = 30.0  # the operator may put a file back, or make room


@dataclass(frozen=True, slots=True)
class _Request:
    down_since: float
    accepted_at: float | None
    is_suspect: bool


class FileWatch:
    def __init__(self, files: Files, journal: Journal) -> None:
        self._files = files
        self._journal = journal
        self._is_recording = False
        self._was_starved = False
        self._request: _Request | None = None
        self._answer: tuple[_Request, FileCheck] | None = None
        self.wake: Callable[[], None] = lambda: None
        self.on_answer: Callable[[], None] = lambda: None

    def follow(self, disk: Disk | None, broker: BrokerState, accepted_at: float | None) -> FileCheck | None:
        """Returns what the check since the broker's exit has found; None until it has ended. Never blocks.

        `disk` is None while it cannot be used. A new `accepted_at` calls for a new check.
        """
        self._was_starved = broker.was_starved
        has_member_data = disk is not None and disk.kind is DiskKind.DATA
        self._is_recording = has_member_data and broker.phase is not BrokerPhase.DOWN
        if not has_member_data or self._is_recording:
            if self._request is not None:
                self._request = None
                self.wake()
            return FileCheck()
        is_suspect = bool(broker.exits and broker.exits[-1].damage)
        request = _Request(broker.since, accepted_at, is_suspect)
        if request != self._request:
            self._request = request
            self.wake()
        answer = self._answer
        return answer[1] if answer is not None and answer[0] is self._request else None

    def step(self) -> float:
        """Check or record once. Returns the seconds until the next step."""
        request = self._request
        if request is None:
            if self._is_recording:
                with suppress(OSError):  # the next step tries again, and a full or failing disk is reported elsewhere
                    self._files.record(was_starved=self._was_starved)
            return RECORD_SECONDS
        answer = self._answer
        if answer is None or answer[0] is not request:
            self._answer = (request, self._check(request) or FileCheck())  # if it cannot tell, the broker has to
        elif answer[1] != FileCheck():
            self._answer = (request, self._check(request) or answer[1])
        self.on_answer()
        return RECHECK_SECONDS

    def _check(self, request: _Request) -> FileCheck | None:
        try:
            return self._files.check(is_suspect=request.is_suspect, was_starved=self._was_starved)
        except OSError as error:
            self._journal.say(f"the broker's files could not be checked: {error}", kind="trouble")
        except Exception as error:  # a bug of ours must not keep all brokers from booting
            self._journal.bug("the check of the broker's files", error)
        return None
