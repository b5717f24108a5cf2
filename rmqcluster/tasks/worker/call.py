"""The process that calls task functions: a child of a slot's warm process, which has imported the application.

For each task, the slot sends three descriptors:

- the first delivers one line of JSON that describes the job, and then the payload;
- the second takes the result or the exception;
- the third takes the log.

If the task has succeeded and the child can take another one, it answers with its resource usage (`leftovers.FIGURES`).
Otherwise it announces its exit code, which is not 0 after an exception, and shuts down in an orderly way. It also shuts
down when the slot stops sending.

If the slot sends a fourth descriptor, the child is to run many async tasks at a time, and `shared_call` takes over.
"""

import os
import resource
import signal
import socket
import struct
import sys
import traceback
from collections.abc import Iterable, Mapping
from contextlib import suppress
from importlib import import_module
from typing import Any, NoReturn

from rmqcluster.base.process import prctl
from rmqcluster.base.process.memory import own_rollup
from rmqcluster.base.strict_json import parse_json
from rmqcluster.tasks.protocol import lifecycle
from rmqcluster.tasks.protocol.control import CurrentTask
from rmqcluster.tasks.protocol.functions import Postpone, TaskFunction, as_json
from rmqcluster.tasks.protocol.values import type_name
from rmqcluster.tasks.worker.leftovers import Leftovers, flush
from rmqcluster.tasks.worker.masking import Masker
from rmqcluster.tasks.worker.orderly_end import end_in_order

RAISED, TRY_AGAIN, CANNOT_RUN = 1, 75, 126  # exit codes: 75 is EX_TEMPFAIL, and 126 is as in a shell
CHUNK_BYTES = 65536
RUN = b"r"  # the slot's order that comes with a task's descriptors
HIDE = b"h"  # its order to make this process's memory unreadable, before another definition runs in the slot
SHARED_CALL = "rmqcluster.tasks.worker.shared_call"
EXIT_NOTICE = struct.Struct("B")  # the message in which the child announces its exit code
TIME_LIMIT = signal.SIGRTMAX - 1  # the signal for an expired time limit: one that applications leave alone


class TimeLimit:
    """The handler of the `TIME_LIMIT` signal, which raises TimeLimitExceeded in the running function.

    The warm process installs it before any fork, so that no child is ever without it.
    """

    def __init__(self) -> None:
        self.wall_seconds = 0.0
        self._handler_after_import = signal.getsignal(signal.SIGTERM)
        signal.signal(TIME_LIMIT, self._handle)

    def _handle(self, *_: object) -> None:
        if callable(handler := signal.getsignal(signal.SIGTERM)) and handler is not self._handler_after_import:
            # The function has installed its own SIGTERM handler, so use that instead.
            signal.raise_signal(signal.SIGTERM)
        else:
            lifecycle.interrupt(lifecycle.overdue(self.wall_seconds))


def run_child(
    loaded: Mapping[str, TaskFunction[..., Any]], variables: Mapping[str, str], descriptor: int, limit: TimeLimit
) -> NoReturn:
    """Run the tasks that the slot sends on the socket `descriptor`, and then exit.

    `loaded` has the functions by reference, and `variables` is the warm process's environment. Whatever happens, this
    never returns into the code of the process that it was forked from.
    """
    code = CANNOT_RUN
    own_pid = os.getpid()
    try:
        os.setpgid(0, 0)
        os.set_inheritable(descriptor, False)
        slot = socket.socket(fileno=descriptor)
        leftovers = Leftovers()
        slot.setblocking(True)  # The modules may have set a default timeout.
        # Unlike `random`, NumPy does not seed itself again after a fork.
        if (numpy_random := sys.modules.get("numpy.random")) is not None:
            numpy_random.seed()
        while descriptors := _next_task(slot):
            stdin, output, log, *shared = descriptors
            os.set_inheritable(output, False)
            job, payload = _receive(stdin, log)
            _enter(job["directory"], {**variables, **job["environment"]}, job["limits"])
            if shared:
                import_module(SHARED_CALL).serve(loaded[job["function"]], shared[0], job["wall_seconds"], encoded)
                break
            limit.wall_seconds = job["wall_seconds"]
            outcome = lifecycle.call(loaded[job["function"]], payload, CurrentTask(*job["task"]))
            code, data = encoded(outcome, job["masked"])
            if os.getpid() != own_pid:  # This is a process that the function has forked, which must not answer.
                break
            while data:
                data = data[os.write(output, data) :]
            os.close(output)
            del payload, outcome
            if code or not (figures := leftovers.settle(job["cpu_seconds"], job["memory_bytes"])):
                with suppress(OSError):  # The function may have closed the socket.
                    slot.send(EXIT_NOTICE.pack(code))
                break
            slot.send(figures)
            code = CANNOT_RUN
        if os.getpid() == own_pid:
            end_in_order()
    except Exception:
        code = CANNOT_RUN
        traceback.print_exc()
    finally:
        try:
            flush()
        finally:
            os._exit(code)


def encoded(outcome: lifecycle.CallOutcome, masked: Iterable[str]) -> tuple[int, bytes]:
    """Return the exit code and the output for a call's outcome. The `masked` values are hidden in an exception."""
    if (error := outcome.error) is None:
        return 0, outcome.result
    message = "(its message cannot be shown)"
    with suppress(Exception):
        message = str(error)
    exception = Masker(masked).exception(type_name(error), message, lifecycle.traceback_of(error))
    retry = {"is_final": outcome.is_final, "retry_seconds": outcome.retry_seconds}
    return TRY_AGAIN if isinstance(error, Postpone) else RAISED, as_json({**exception, **retry}, "the exception")


def _next_task(slot: socket.socket) -> list[int]:
    """Wait for the next task and return its descriptors, or none if this process is to end. Obey `HIDE` meanwhile."""
    while (received := socket.recv_fds(slot, 1, 4))[0] == HIDE:
        with own_rollup() as rollups:
            prctl.hide_memory()
            socket.send_fds(slot, [HIDE], rollups)
    if not received[1]:  # Nobody reads the last task's log any more.
        devnull = os.open(os.devnull, os.O_WRONLY)
        os.dup2(devnull, 1)
        os.dup2(devnull, 2)
    return received[1]


def _receive(stdin: int, log: int) -> tuple[dict[str, Any], bytes]:
    """Redirect standard output and error to the task's log, and return its job and payload."""
    os.dup2(log, 1)
    os.dup2(log, 2)
    head, _, payload = b"".join(iter(lambda: os.read(stdin, CHUNK_BYTES), b"")).partition(b"\n")
    os.close(stdin)
    os.close(log)
    return parse_json(head), payload


def _enter(directory: str, environment: Mapping[str, str], limits: Iterable[tuple[int, int]]) -> None:
    """Give this process the working directory, environment and rlimits of the next task."""
    prctl.show_memory()  # Otherwise the slot could not count this process's pages.
    os.chdir(directory)
    current = dict(os.environ)
    for name in current.keys() - environment.keys():
        del os.environ[name]
    for name, value in environment.items() - current.items():
        os.environ[name] = value
    for kind, limit in limits:
        with suppress(ValueError):  # The modules have set a lower limit.
            resource.setrlimit(kind, (limit, limit))
    if (tempfile := sys.modules.get("tempfile")) is not None:
        # Make it read the new TMPDIR.
        tempfile.tempdir = None  # type: ignore[attr-defined]
