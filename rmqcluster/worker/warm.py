"""The warm process of a slot: imports the application's modules once, and forks the children that run tasks.

It runs as the slot's user, and knows neither the worker's credentials nor any task's payload or secrets: the slot sends
it a socket, and talks through that to the child alone. It adopts and ends what a child leaves behind.
"""

import _signal  # type: ignore[import-not-found]  # `signal` makes an enum of each number, which takes longer than a fork
import faulthandler
import gc
import inspect
import os
import resource
import select
import signal
import socket
import struct
import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from importlib import import_module
from pathlib import Path
from typing import Any

from rmqcluster.errors import ConfigurationError
from rmqcluster.process import prctl
from rmqcluster.process.descendants import end_below
from rmqcluster.protocol.functions import TaskFunction, as_json, load
from rmqcluster.worker.call import run_child, traceback_of

# Why it could not fork (errno), can it take another task, pid, wait status, processor seconds, peak in KiB, faults.
REPORT = struct.Struct("i?iidqq")
FORK, KILL = b"f", b"k"
POLL_MILLISECONDS, BLIND_MILLISECONDS = 250, 5  # between two looks for ended children; the same without a pidfd
LOG_FORMAT = "%(levelname)s %(name)s: %(message)s"
LIMITS = sorted({value for name, value in vars(resource).items() if name.startswith("RLIMIT_")})


def main(descriptor: str, seconds: str, *modules: str) -> None:
    """Its standard output takes the references of the functions, and its standard error what the imports print."""
    prctl.adopt_orphans()
    prctl.hide_memory()
    slot, answer = socket.socket(fileno=int(descriptor)), os.dup(1)
    slot.set_inheritable(False)
    os.dup2(2, 1)
    for stream in (sys.stdout, sys.stderr):  # what was printed is in the log even if the task is killed
        stream.reconfigure(line_buffering=True, errors="backslashreplace")  # type: ignore[union-attr]
    loaded = _import(modules, float(seconds))
    threads = sys.modules["threading"].active_count() - 1 if "threading" in sys.modules else 0
    with open(answer, "wb") as file:  # noqa: PTH123 - a descriptor
        file.write(as_json({"functions": list(loaded), "threads": threads}, "the functions"))
    _settle(loaded)
    rollups = []
    with suppress(OSError):  # nobody else may open it
        rollups.append(os.open("/proc/self/smaps_rollup", os.O_RDONLY))
    socket.send_fds(slot, [b"ready"], rollups)
    for one in rollups:
        os.close(one)
    try:
        _serve(slot, loaded)
    finally:
        end_below(os.getpid())
        os._exit(0)


def _import(modules: Sequence[str], seconds: float) -> dict[str, TaskFunction[..., Any]]:
    sys.argv[:] = ["rmqcluster"]
    named = [".", *os.environ.get("PYTHONPATH", "").split(os.pathsep)]  # the worker may have ignored it: python -I
    with suppress(OSError):
        sys.path[:] = dict.fromkeys([*(str(Path(one).absolute()) for one in named), *sys.path])
    faulthandler.dump_traceback_later(seconds, exit=True)
    try:
        return load(modules)
    except (Exception, SystemExit) as error:
        print(error if isinstance(error, ConfigurationError) else traceback_of(error), flush=True)  # noqa: T201
        os._exit(1)  # without waiting for threads
    finally:
        faulthandler.cancel_dump_traceback_later()


def _settle(loaded: Mapping[str, TaskFunction[..., Any]]) -> None:
    """Do once what each child would have to, and undo what would disturb them."""
    if any(inspect.iscoroutinefunction(one.function) for one in loaded.values()):
        import_module("asyncio")
    if (logging := sys.modules.get("logging")) is not None:  # once it is imported, its hooks slow every fork down
        logging.basicConfig(level=logging.INFO, format=LOG_FORMAT)  # unless the modules have done that
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    end_below(os.getpid())
    sys.stdout.flush()
    sys.stderr.flush()
    nothing = os.open(os.devnull, os.O_RDWR)
    for descriptor in (0, 1, 2):
        os.dup2(nothing, descriptor)
    os.close(nothing)
    gc.collect()
    gc.freeze()  # a collection in a child would copy every page that has an object


def _serve(slot: socket.socket, loaded: Mapping[str, TaskFunction[..., Any]]) -> None:
    mask, state = _signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals()), _state()
    variables = dict(os.environ)
    while (given := socket.recv_fds(slot, 1, 1))[0]:
        if given[0] == KILL:  # the child had ended by itself
            continue
        [channel] = given[1]
        try:
            pid, trouble = os.fork(), 0
        except OSError as error:
            pid, trouble = -1, error.errno or 1
        if pid == 0:
            os.close(slot.detach())
            _signal.pthread_sigmask(signal.SIG_SETMASK, mask)
            run_child(loaded, variables, channel)
        os.close(channel)
        ending = (0, 0.0, 0, 0) if trouble else _await(pid, slot)
        is_fit = end_below(os.getpid()) and _state() == state
        slot.send(REPORT.pack(trouble, is_fit, pid, *ending))


def _await(pid: int, slot: socket.socket) -> tuple[int, float, int, int]:
    """The slot has the deadline. Raises EOFError when the slot has ended."""
    events, end = select.poll(), None
    events.register(slot, select.POLLIN)
    with suppress(OSError):
        end = os.pidfd_open(pid)
        events.register(end, select.POLLIN)
    while True:
        if any(one != end for one, _ in events.poll(BLIND_MILLISECONDS if end is None else POLL_MILLISECONDS)):
            if slot.recv(1) != KILL:
                raise EOFError
            os.kill(pid, signal.SIGKILL)
        while (found := os.wait4(-1, os.WNOHANG))[0]:
            child, status, used = found
            if child == pid:
                if end is not None:
                    os.close(end)
                return status, used.ru_utime + used.ru_stime, used.ru_maxrss, used.ru_minflt + used.ru_majflt


def _state() -> tuple[object, ...]:
    """What the kernel lets another process of the same user change, and later tasks would inherit."""
    scheduling = os.getpriority(os.PRIO_PROCESS, 0), os.sched_getscheduler(0), os.sched_getaffinity(0)
    return *scheduling, *map(resource.getrlimit, LIMITS)
