"""The warm process of a slot: imports the application's modules once, and forks the children that run tasks.

It runs as the slot's user, and knows neither the worker's credentials nor any task's payload or secrets: the slot sends
it a socket, and talks through that to the child alone. It adopts and ends what a child leaves behind.
One child is in use at a time; a few others may be parked, which means stopped until their kind of task comes again.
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
from collections.abc import Container, Mapping, Sequence
from contextlib import suppress
from importlib import import_module
from pathlib import Path
from typing import Any

from rmqcluster.base.process import prctl, syscalls
from rmqcluster.base.process.descendants import end_below, usage_below
from rmqcluster.base.process.memory import own_rollup
from rmqcluster.errors import ConfigurationError
from rmqcluster.tasks.protocol import django_apps, frameworks
from rmqcluster.tasks.protocol.functions import TaskFunction, as_json, load
from rmqcluster.tasks.protocol.lifecycle import traceback_of
from rmqcluster.tasks.worker.call import SHARED_CALL, TIME_LIMIT, TimeLimit, run_child
from rmqcluster.tasks.worker.orderly_end import spare_finalizers

# Why it could not fork (errno), can it take another task, pid, wait status, processor seconds, peak in KiB, faults.
REPORT = struct.Struct("i?iidqq")
FORK, KILL, INTERRUPT, PARK = b"f", b"k", b"i", b"p"
RESUME, ORDER_BYTES = b"r", 16  # a pid follows it
PARKED = -1  # instead of a wait status
SIGNALS = {KILL: signal.SIGKILL, INTERRUPT: TIME_LIMIT, PARK: signal.SIGSTOP}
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
    for stream in (sys.stdout, sys.stderr):
        stream.reconfigure(errors="backslashreplace")  # type: ignore[union-attr]
    loaded = _import(modules, float(seconds))
    threads = sys.modules["threading"].active_count() - 1 if "threading" in sys.modules else 0
    sockets = frameworks.open_connections()
    with open(answer, "wb") as file:  # noqa: PTH123 - a descriptor
        file.write(as_json({"functions": list(loaded), "threads": threads, "sockets": sockets}, "the functions"))
    _settle(loaded)
    with own_rollup() as rollups:  # nobody else may open it
        socket.send_fds(slot, [b"ready"], rollups)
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
        frameworks.set_up_django()
        loaded = load(django_apps.expanded(modules))
        frameworks.set_up_django()  # if the modules have named the settings
        frameworks.release_connections()
        return loaded
    except (Exception, SystemExit) as error:
        print(error if isinstance(error, ConfigurationError) else traceback_of(error), flush=True)  # noqa: T201
        os._exit(1)  # without waiting for threads
    finally:
        faulthandler.cancel_dump_traceback_later()


def _settle(loaded: Mapping[str, TaskFunction[..., Any]]) -> None:
    """Do once what each child would have to, and undo what would disturb them."""
    if any(inspect.iscoroutinefunction(one.function) for one in loaded.values()):
        import_module(SHARED_CALL)  # with the event loop
    spare_finalizers()
    if (logging := sys.modules.get("logging")) is not None:  # once it is imported, its hooks slow every fork down
        _log_by_default(logging)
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


def _log_by_default(logging: Any) -> None:
    """Unless the modules have given the root logger a handler."""
    if logging.root.handlers:
        return

    def consoles(logger: Any) -> list[Any]:
        handlers = getattr(logger, "handlers", ())  # a placeholder has none
        return [handler for handler in handlers if getattr(handler, "stream", None) in (sys.stdout, sys.stderr)]

    known = {handler for logger in logging.root.manager.loggerDict.values() for handler in consoles(logger)}
    accepted = {handler: _watch_filters(handler) for handler in known}

    def accepts(handler: Any, record: Any) -> bool:
        return record in accepted[handler] if handler in accepted else bool(handler.filter(record))

    def is_unprinted(record: Any) -> bool:
        """With DEBUG, Django prints its own records, and still passes them up."""
        logger = logging.getLogger(record.name)
        while logger.parent is not None:
            if any(record.levelno >= handler.level and accepts(handler, record) for handler in consoles(logger)):
                return False
            logger = logger.parent
        return True

    default = logging.StreamHandler()
    default.addFilter(is_unprinted)
    logging.basicConfig(level=logging.INFO, format=LOG_FORMAT, handlers=[default])


def _watch_filters(handler: Any) -> Container[Any]:
    """The records that its filters let through from now on. Filters may count or edit, so they must not run twice."""
    from weakref import WeakSet  # `logging` has imported it

    accepted, run_filters = WeakSet[Any](), handler.filter

    def watched(record: Any) -> Any:
        if verdict := run_filters(record):
            accepted.add(record)
        return verdict

    handler.filter = watched
    return accepted


def _serve(slot: socket.socket, loaded: Mapping[str, TaskFunction[..., Any]]) -> None:
    mask, state = _signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals()), _state()
    variables, limit, parked = dict(os.environ), TimeLimit(), set[int]()
    while (given := socket.recv_fds(slot, ORDER_BYTES, 1))[0]:
        order, trouble = given[0], 0
        if order == FORK:
            [channel] = given[1]
            try:
                pid = os.fork()
            except OSError as error:
                pid, trouble = -1, error.errno or 1
            if pid == 0:
                os.close(slot.detach())
                _signal.pthread_sigmask(signal.SIG_SETMASK, mask)
                run_child(loaded, variables, channel, limit)
            os.close(channel)
            is_there = not trouble
        elif order.startswith(RESUME):
            if is_there := (pid := int(order[1:])) in parked:
                parked.remove(pid)
                os.kill(pid, signal.SIGCONT)
        else:  # the child had ended by itself
            continue
        ending = _await(pid, slot, parked) if is_there else (signal.SIGKILL, 0.0, 0, 0)
        is_fit = (ending[0] == PARKED or end_below(os.getpid(), parked)) and _state() == state
        parked = set(filter(_is_child, parked))
        slot.send(REPORT.pack(trouble, is_fit, pid, *ending))


def _await(pid: int, slot: socket.socket, parked: set[int]) -> tuple[int, float, int, int]:
    """Until it has ended or is parked. The slot has the deadline. Raises EOFError when the slot has ended."""
    events, end = select.poll(), None
    events.register(slot, select.POLLIN)
    with suppress(OSError):
        end = syscalls.pidfd_open(pid)
        events.register(end, select.POLLIN)
    try:
        while True:
            if any(one != end for one, _ in events.poll(BLIND_MILLISECONDS if end is None else POLL_MILLISECONDS)):
                if not (order := slot.recv(ORDER_BYTES)):
                    raise EOFError
                os.kill(pid, SIGNALS[order])
                if order == PARK:
                    if not usage_below(os.getpid(), {pid, *parked}, pid).processes:
                        parked.add(pid)
                        return PARKED, 0.0, 0, 0
                    os.kill(pid, signal.SIGKILL)  # it has left something after all
            while (found := os.wait4(-1, os.WNOHANG))[0]:
                child, status, used = found
                if child == pid:
                    return status, used.ru_utime + used.ru_stime, used.ru_maxrss, used.ru_minflt + used.ru_majflt
                parked.discard(child)
    finally:
        if end is not None:
            os.close(end)


def _is_child(pid: int) -> bool:
    """The id of one that has been collected may be another process's."""
    try:
        os.waitid(os.P_PID, pid, os.WEXITED | os.WNOHANG | os.WNOWAIT)
    except ChildProcessError:
        return False
    return True


def _state() -> tuple[object, ...]:
    """What the kernel lets another process of the same user change, and later tasks would inherit."""
    scheduling = os.getpriority(os.PRIO_PROCESS, 0), os.sched_getscheduler(0), os.sched_getaffinity(0)
    return *scheduling, *map(resource.getrlimit, LIMITS)
