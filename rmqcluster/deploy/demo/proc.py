"""Finds, signals and ends the demo's processes.

A process that is not in the demo's record is found by a marker in its environment (`marked`), or by its working
directory.
"""

import os
import signal
from collections.abc import Iterable
from pathlib import Path

from rmqcluster.base.process.procfs import ProcessId, everyone, read_file
from rmqcluster.base.process.procfs import marked as marked
from rmqcluster.base.retry import Retry

PROC = Path("/proc")
POLL_SECONDS = 0.02


def working_in(directory: Path, command: str) -> list[ProcessId]:
    """Return all processes with this command name and this working directory.

    Redis has to be found this way, because it overwrites its environment, and so its marker, with its process title.
    """
    return [
        process
        for process in everyone()
        if command_name(process) == command and _working_directory(process.pid) == str(directory)
    ]


def command_name(process: ProcessId) -> str:
    return read_file(process.pid, "comm").decode("utf-8", "replace").strip()


def send(processes: Iterable[ProcessId], number: signal.Signals) -> None:
    """Send a signal to those of these processes that are still alive."""
    for process in processes:
        if process.is_alive():
            try:
                os.kill(process.pid, number)
            except ProcessLookupError:
                continue


def wait_gone(processes: Iterable[ProcessId], seconds: float) -> list[ProcessId]:
    """Wait up to `seconds` until these processes have ended, and return those that have not."""
    awaited = list(processes)
    return Retry(seconds, POLL_SECONDS).until_gone(
        lambda: [process for process in awaited if process.is_alive() or not _is_collected(process)]
    )


def _is_collected(process: ProcessId) -> bool:
    """Reap the process if it is a child of this one, and tell whether nothing is left to reap.

    A child's exit status is available only once its last thread has ended.
    """
    try:
        return os.waitpid(process.pid, os.WNOHANG)[0] != 0
    except ChildProcessError:
        return True  # not a child of this process


def end(processes: Iterable[ProcessId], term_seconds: float, kill_seconds: float = 10.0) -> list[ProcessId]:
    """End these processes with SIGTERM, and after `term_seconds` with SIGKILL. If that is 0, skip SIGTERM.

    Return those that are still there `kill_seconds` later, such as a process that is stuck in the kernel.
    """
    remaining = list(processes)
    if term_seconds > 0:
        send(remaining, signal.SIGTERM)
        send(remaining, signal.SIGCONT)  # a suspended process handles SIGTERM only once it continues
        remaining = wait_gone(remaining, term_seconds)
    send(remaining, signal.SIGKILL)
    return wait_gone(remaining, kill_seconds)


def _working_directory(pid: int) -> str | None:
    try:
        return str((PROC / str(pid) / "cwd").readlink())
    except OSError:
        return None  # the process has ended, or belongs to another user
