"""Processes of the demo: found by an environment marker if they are not recorded, and reliably ended."""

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
    """All processes of this name whose working directory this is: Redis writes its title over its environment."""
    return [
        process
        for process in everyone()
        if command_name(process) == command and _working_directory(process.pid) == str(directory)
    ]


def command_name(process: ProcessId) -> str:
    return read_file(process.pid, "comm").decode("utf-8", "replace").strip()


def send(processes: Iterable[ProcessId], number: signal.Signals) -> None:
    """Signal those that are still alive."""
    for process in processes:
        if process.is_alive():
            try:
                os.kill(process.pid, number)
            except ProcessLookupError:
                continue


def wait_gone(processes: Iterable[ProcessId], seconds: float) -> list[ProcessId]:
    """Wait until all are gone; returns those that remain after `seconds`."""
    all_of_them = list(processes)
    return Retry(seconds, POLL_SECONDS).until_gone(
        lambda: [process for process in all_of_them if process.is_alive() or not _is_collected(process)]
    )


def _is_collected(process: ProcessId) -> bool:
    """Collect the exit status of a child of this process: it exists only once its last thread has ended."""
    try:
        return os.waitpid(process.pid, os.WNOHANG)[0] != 0
    except ChildProcessError:
        return True  # not a child of this process


def end(processes: Iterable[ProcessId], term_seconds: float, kill_seconds: float = 10.0) -> list[ProcessId]:
    """SIGTERM, wait, SIGKILL, wait; returns what remains (a process stuck in the kernel)."""
    left = list(processes)
    if term_seconds > 0:
        send(left, signal.SIGTERM)
        send(left, signal.SIGCONT)
        left = wait_gone(left, term_seconds)
    send(left, signal.SIGKILL)
    return wait_gone(left, kill_seconds)


def _working_directory(pid: int) -> str | None:
    try:
        return str((PROC / str(pid) / "cwd").readlink())
    except OSError:
        return None  # gone, or of another user
