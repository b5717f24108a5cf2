"""Every child process of a supervisor is started, signalled and waited for here and nowhere else.

A PID 1 inherits the orphans of its container and must wait for all children, so `reap` collects whatever has ended. One
lock covers starting, signalling and waiting: no child can be collected before it is known, and no signal can reach the
next owner of a pid. `run` collects its own child itself, and so needs no main loop.
"""

import os
import subprocess
import threading
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from signal import SIGKILL, SIGTERM, Signals

from rmqcluster.base.process import prctl
from rmqcluster.base.process.launch import Program, launch
from rmqcluster.base.process.pipes import Pipes
from rmqcluster.base.process.programs import Completed

OUTPUT_BYTES_MAX = 64 * 1024 * 1024
TERM_GRACE_SECONDS = 2.0
KILL_GRACE_SECONDS = 5.0  # A process in an uninterruptible system call survives even SIGKILL.
_REAP_MAX = 256  # This keeps one call of `reap` short even with many orphans. The caller repeats it at each tick.
_POLL_SECONDS = 0.05  # the polling interval if the kernel has no pidfd


class Child:
    """A child process.

    `exit_status` is None until the child has ended and has been collected. Then it is the exit code, or minus the
    number of the fatal signal.
    """

    def __init__(self, pid: int, lock: threading.Lock) -> None:
        self.pid = pid
        self.exit_status: int | None = None
        self.ended = threading.Event()
        self.end_group = False  # whether to kill the rest of its process group when it ends
        self._lock = lock

    def signal(self, number: Signals, *, group: bool = False) -> bool:
        """Send a signal to the child. Return False instead if it was already collected, as its pid may be reused.

        With `group`, the signal also goes to the descendants that have stayed in its process group.
        """
        with self._lock:
            if self.exit_status is None:
                (os.killpg if group else os.kill)(self.pid, number)
            return self.exit_status is None


@dataclass(frozen=True, slots=True)
class Ended:
    """A process whose exit status has been collected. `child` is None for an adopted orphan."""

    pid: int
    exit_status: int
    child: Child | None


class Children:
    """The children of this process. A process that calls `reap` must have only one such object.

    With `adopt_orphans`, the process becomes the parent of its descendants' orphans even if it is not PID 1.
    """

    def __init__(self, *, adopt_orphans: bool = False) -> None:
        self._lock = threading.Lock()
        self._living: dict[int, Child] = {}
        if adopt_orphans and os.getpid() != 1:
            prctl.adopt_orphans()

    def spawn(
        self,
        argv: Sequence[str],
        *,
        env: Mapping[str, str],
        cwd: Path | None = None,
        stdin: int = subprocess.DEVNULL,
        stdout: int | None = None,
        stderr: int | None = None,
        user: str | None = None,
        pass_fds: Sequence[int] = (),
        tied: bool = True,
        end_group: bool = False,
    ) -> Child:
        """Start a program, and return at once. Raises `CommandFailed` if it cannot be started.

        `stdin`, `stdout` and `stderr` are file descriptors. For the two outputs, None means this process's own.

        A `tied` child gets SIGTERM when this process ends in any way. The kernel watches the starting *thread* for
        that, so such a child must be started from the main thread. With `end_group`, the rest of the child's process
        group is killed when the child ends.
        """
        if tied and threading.current_thread() is not threading.main_thread():
            raise RuntimeError("a tied child would end with this thread; start it from the main thread")
        child = self._start(Program(argv, env, cwd, user, pass_fds, tied), stdin, stdout, stderr)
        child.end_group = end_group
        return child

    def reap(self) -> list[Ended]:
        """Collect up to `_REAP_MAX` children that have ended, including orphans, without blocking.

        Call this at each SIGCHLD.
        """
        ended: list[Ended] = []
        while len(ended) < _REAP_MAX:
            with self._lock:
                pid = _ended_pid(os.P_ALL, 0)
                if pid is None:
                    break
                ended.append(self._collect(pid))
        return ended

    def wait(self, child: Child, seconds: float) -> int | None:
        """Wait for a child to end, and return its exit status. Return None if it is still running after `seconds`."""
        deadline = time.monotonic() + seconds
        with Pipes(child.pid) as pipes:
            while self._poll(child) is None and (seconds_left := deadline - time.monotonic()) > 0:
                pipes.turn(seconds_left if pipes.sees_end else min(seconds_left, _POLL_SECONDS))
        return child.exit_status

    def end(self, child: Child, grace_seconds: float = TERM_GRACE_SECONDS) -> int | None:
        """Send SIGTERM to the child's process group, and SIGKILL after `grace_seconds`.

        Returns the child's exit status, or None if it has survived even SIGKILL.
        """
        child.end_group = True
        child.signal(SIGTERM, group=True)
        if self.wait(child, grace_seconds) is None:
            child.signal(SIGKILL, group=True)
        return self.wait(child, KILL_GRACE_SECONDS)

    def run(
        self,
        argv: Sequence[str],
        *,
        env: Mapping[str, str],
        deadline_seconds: float,
        input_bytes: bytes = b"",
        cwd: Path | None = None,
        user: str | None = None,
        output_bytes_max: int = OUTPUT_BYTES_MAX,
        pass_fds: Sequence[int] = (),
    ) -> Completed:
        """Run a program to its end, and return its result. Any thread may call this.

        At the deadline, its whole process group is ended. At most `output_bytes_max` of each output is kept: the
        beginning of stdout, and the end of stderr. The result says how much of stdout was dropped. It does not wait
        for what the program's orphans write later. Raises `CommandFailed` if the program cannot be started.
        """
        deadline = time.monotonic() + deadline_seconds
        with Pipes(None, input_bytes, output_bytes_max) as pipes:
            child = self._start(Program(argv, env, cwd, user, pass_fds), *pipes.child_ends)
            pipes.started(child.pid)
            while self._poll(child) is None and (seconds_left := deadline - time.monotonic()) > 0:
                pipes.turn(seconds_left if pipes.sees_end else min(seconds_left, _POLL_SECONDS))
            timed_out = child.exit_status is None
            if timed_out:
                self.end(child)
            pipes.drain()
            # A child that has survived even SIGKILL has no status, and is reported as killed.
            code = -SIGKILL if child.exit_status is None else child.exit_status
            return Completed(code, pipes.stdout, pipes.stderr, timed_out, pipes.dropped_bytes)

    def _start(self, program: Program, stdin: int, stdout: int | None, stderr: int | None) -> Child:
        with self._lock:
            pid = launch(program, stdin, stdout, stderr)
            child = self._living[pid] = Child(pid, self._lock)
            return child

    def _poll(self, child: Child) -> int | None:
        """Collect the child if it has ended. Return its exit status, or None if it is still running."""
        with self._lock:
            if child.exit_status is None and _ended_pid(os.P_PID, child.pid) is not None:
                self._collect(child.pid)
            return child.exit_status

    def _collect(self, pid: int) -> Ended:
        """Collect the exit status of a process that has ended. The caller must hold the lock."""
        child = self._living.pop(pid, None)
        if child is not None and child.end_group:
            _kill_group(pid)  # Do this first, while the zombie still keeps the pid from being reused.
        _, wait_status = os.waitpid(pid, 0)
        status = os.waitstatus_to_exitcode(wait_status)
        if child is not None:
            child.exit_status = status
            child.ended.set()
        return Ended(pid, status, child)


def _ended_pid(kind: int, pid: int) -> int | None:
    """Return the pid of a child that has ended, without collecting it, or None if there is none."""
    try:
        result = os.waitid(kind, pid, os.WEXITED | os.WNOHANG | os.WNOWAIT)
    except ChildProcessError:
        return None
    return result.si_pid if result else None


def _kill_group(pid: int) -> None:
    try:
        os.killpg(pid, SIGKILL)
    except (ProcessLookupError, PermissionError):
        return  # The group is empty, or has only another user's processes.
