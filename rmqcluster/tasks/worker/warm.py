"""The warm process of a slot: imports the application's modules once, and forks the children that run tasks.

It runs as the slot's user. It has the application's variables, but not the worker's credentials, except in development
(`Home.in_place`). It never sees a task's payload or the secrets of a definition: the slot sends it a socket for each
child, and talks through that to the child alone. It adopts and kills the processes that a child leaves behind.

One child is in use at a time. A few others may be *parked*, which means stopped until their kind of task comes again.
The slot's side of the conversation is in `application.py`, and a child's code is in `call.py`.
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

# The report to the slot when a child has ended or is parked: the errno of a failed fork or 0, whether this
# process can be reused, and the child's pid, wait status, processor seconds, peak memory in KiB and page faults.
REPORT = struct.Struct("i?iidqq")

# The orders of the slot. KILL, INTERRUPT and PARK apply to the child in use.
FORK = b"f"  # comes with the descriptor of the new child's channel
KILL = b"k"
INTERRUPT = b"i"
PARK = b"p"
RESUME = b"r"  # followed by a pid
ORDER_BYTES = 16

PARKED = -1  # reported instead of a wait status
SIGNALS = {KILL: signal.SIGKILL, INTERRUPT: TIME_LIMIT, PARK: signal.SIGSTOP}
POLL_MILLISECONDS = 250  # between two checks for children that have ended
BLIND_MILLISECONDS = 5  # the same where there is no pidfd to signal a child's end
LOG_FORMAT = "%(levelname)s %(name)s: %(message)s"
LIMITS = sorted({value for name, value in vars(resource).items() if name.startswith("RLIMIT_")})


def main(descriptor: str, seconds: str, *modules: str) -> None:
    """Import the modules within `seconds`, and then serve the slot on the socket `descriptor` until it closes.

    Standard output gets one JSON object, with the references of the functions, and the threads and connections that the
    imports have left. Whatever the imports print goes to standard error.
    """
    prctl.adopt_orphans()
    prctl.hide_memory()
    slot = socket.socket(fileno=int(descriptor))
    answer = os.dup(1)
    slot.set_inheritable(False)
    os.dup2(2, 1)
    for stream in (sys.stdout, sys.stderr):
        stream.reconfigure(errors="backslashreplace")  # type: ignore[union-attr]
    functions = _import(modules, float(seconds))
    threads = sys.modules["threading"].active_count() - 1 if "threading" in sys.modules else 0
    sockets = frameworks.open_connections()
    if sockets:
        frameworks.cut_connections()
    with open(answer, "wb") as file:  # noqa: PTH123 - a descriptor
        file.write(as_json({"functions": list(functions), "threads": threads, "sockets": sockets}, "the functions"))
    _prepare_for_forks(functions)
    # The slot needs this process's smaps_rollup to measure tasks, but may not open it itself.
    with own_rollup() as rollups:
        socket.send_fds(slot, [b"ready"], rollups)
    try:
        _serve(slot, functions)
    finally:
        end_below(os.getpid())
        os._exit(0)


def _import(modules: Sequence[str], seconds: float) -> dict[str, TaskFunction[..., Any]]:
    """Import the modules, and return their task functions by reference.

    If that fails or takes longer than `seconds`, print why and exit.
    """
    sys.argv[:] = ["rmqcluster"]
    # Add PYTHONPATH explicitly: it is not in the worker's `sys.path` if that was started with `python -I`.
    search_path = [".", *os.environ.get("PYTHONPATH", "").split(os.pathsep)]
    with suppress(OSError):
        sys.path[:] = dict.fromkeys([*(str(Path(entry).absolute()) for entry in search_path), *sys.path])
    faulthandler.dump_traceback_later(seconds, exit=True)
    try:
        frameworks.set_up_django()
        functions = load(django_apps.expanded(modules))
        frameworks.set_up_django()  # Again, in case the modules have set DJANGO_SETTINGS_MODULE.
        frameworks.release_connections()
        return functions
    except (Exception, SystemExit) as error:
        print(error if isinstance(error, ConfigurationError) else traceback_of(error), flush=True)  # noqa: T201
        os._exit(1)  # Do not wait for threads that the imports have started.
    finally:
        faulthandler.cancel_dump_traceback_later()


def _prepare_for_forks(functions: Mapping[str, TaskFunction[..., Any]]) -> None:
    """Do once what each child would otherwise have to do, and undo what would disturb the children."""
    if any(inspect.iscoroutinefunction(task_function.function) for task_function in functions.values()):
        import_module(SHARED_CALL)  # This also imports asyncio.
    spare_finalizers()
    # Do not import `logging` unless the modules have: its hooks slow down every fork.
    if (logging := sys.modules.get("logging")) is not None:
        _log_by_default(logging)
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    end_below(os.getpid())
    sys.stdout.flush()
    sys.stderr.flush()
    devnull = os.open(os.devnull, os.O_RDWR)
    for descriptor in (0, 1, 2):
        os.dup2(devnull, descriptor)
    os.close(devnull)
    gc.collect()
    gc.freeze()  # Otherwise a garbage collection in a child would copy every page that holds an object.


def _log_by_default(logging: Any) -> None:
    """Log from level INFO to standard error, unless the modules have given the root logger a handler.

    A record that another logger's handler has already printed is not printed again.
    """
    if logging.root.handlers:
        return

    def consoles(logger: Any) -> list[Any]:
        """Return the logger's handlers that write to standard output or error."""
        handlers = getattr(logger, "handlers", ())  # A `logging.PlaceHolder` has none.
        return [handler for handler in handlers if getattr(handler, "stream", None) in (sys.stdout, sys.stderr)]

    console_handlers = {handler for logger in logging.root.manager.loggerDict.values() for handler in consoles(logger)}
    accepted = {handler: _watch_filters(handler) for handler in console_handlers}

    def accepts(handler: Any, record: Any) -> bool:
        return record in accepted[handler] if handler in accepted else bool(handler.filter(record))

    def is_unprinted(record: Any) -> bool:
        """Tell whether no logger below the root has printed the record.

        With DEBUG, Django prints its own records, and still propagates them.
        """
        logger = logging.getLogger(record.name)
        while logger.parent is not None:
            if any(record.levelno >= handler.level and accepts(handler, record) for handler in consoles(logger)):
                return False
            logger = logger.parent
        return True

    default_handler = logging.StreamHandler()
    default_handler.addFilter(is_unprinted)
    logging.basicConfig(level=logging.INFO, format=LOG_FORMAT, handlers=[default_handler])


def _watch_filters(handler: Any) -> Container[Any]:
    """Return a set that collects the records which the handler's filters accept from now on.

    Filters may count or edit records, so they must not be run a second time just to find that out.
    """
    from weakref import WeakSet  # This costs nothing: `logging` has imported it.

    accepted = WeakSet[Any]()
    run_filters = handler.filter

    def watched(record: Any) -> Any:
        if verdict := run_filters(record):
            accepted.add(record)
        return verdict

    handler.filter = watched
    return accepted


def _serve(slot: socket.socket, functions: Mapping[str, TaskFunction[..., Any]]) -> None:
    """Fork or resume a child at the slot's order, and report when it has ended or is parked. Repeat until EOF."""
    signal_mask = _signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
    initial_state = _state()
    variables = dict(os.environ)
    time_limit = TimeLimit()
    parked = set[int]()
    while (received := socket.recv_fds(slot, ORDER_BYTES, 1))[0]:
        order = received[0]
        fork_errno = 0
        if order == FORK:
            [channel] = received[1]
            try:
                pid = os.fork()
            except OSError as error:
                pid = -1
                fork_errno = error.errno or 1
            if pid == 0:
                os.close(slot.detach())
                _signal.pthread_sigmask(signal.SIG_SETMASK, signal_mask)
                run_child(functions, variables, channel, time_limit)
            os.close(channel)
            has_child = not fork_errno
        elif order.startswith(RESUME):
            if has_child := (pid := int(order[1:])) in parked:
                parked.remove(pid)
                os.kill(pid, signal.SIGCONT)
        else:  # The order was for a child that has since ended by itself.
            continue
        ending = _await(pid, slot, parked) if has_child else (signal.SIGKILL, 0.0, 0, 0)
        is_reusable = (ending[0] == PARKED or end_below(os.getpid(), parked)) and _state() == initial_state
        parked = set(filter(_is_child, parked))
        slot.send(REPORT.pack(fork_errno, is_reusable, pid, *ending))


def _await(pid: int, slot: socket.socket, parked: set[int]) -> tuple[int, float, int, int]:
    """Pass the slot's orders to the child as signals, until the child has ended or is parked.

    Return its wait status, processor seconds, peak memory in KiB and page faults. There is no timeout here, because the
    slot enforces the deadlines. Raises EOFError if the slot has ended.
    """
    events = select.poll()
    pidfd = None
    events.register(slot, select.POLLIN)
    with suppress(OSError):
        pidfd = syscalls.pidfd_open(pid)
        events.register(pidfd, select.POLLIN)
    try:
        while True:
            if any(
                descriptor != pidfd
                for descriptor, _ in events.poll(BLIND_MILLISECONDS if pidfd is None else POLL_MILLISECONDS)
            ):
                if not (order := slot.recv(ORDER_BYTES)):
                    raise EOFError
                os.kill(pid, SIGNALS[order])
                if order == PARK:
                    if not usage_below(os.getpid(), {pid, *parked}, pid).processes:
                        parked.add(pid)
                        return PARKED, 0.0, 0, 0
                    os.kill(pid, signal.SIGKILL)  # It has left a process behind after all, so it cannot be parked.
            while (reaped := os.wait4(-1, os.WNOHANG))[0]:
                child, status, usage = reaped
                if child == pid:
                    return status, usage.ru_utime + usage.ru_stime, usage.ru_maxrss, usage.ru_minflt + usage.ru_majflt
                parked.discard(child)
    finally:
        if pidfd is not None:
            os.close(pidfd)


def _is_child(pid: int) -> bool:
    """Tell whether this pid is still a child's. Once a child was reaped, its pid may belong to another process."""
    try:
        os.waitid(os.P_PID, pid, os.WEXITED | os.WNOHANG | os.WNOWAIT)
    except ChildProcessError:
        return False
    return True


def _state() -> tuple[object, ...]:
    """Return the scheduling settings and rlimits of this process.

    A task has the same user, so it could change them, and later tasks would inherit that.
    """
    scheduling = os.getpriority(os.PRIO_PROCESS, 0), os.sched_getscheduler(0), os.sched_getaffinity(0)
    return *scheduling, *map(resource.getrlimit, LIMITS)
