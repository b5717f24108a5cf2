"""A child of the warm process: calls a function for each three descriptors that the slot sends.

The first has one line of JSON, and then the payload. The second takes the result or the exception, and the third the
log. After a result the child answers with its figures if it can take another task. Otherwise it announces its exit
code, which is not 0 after an exception, and ends in order; as it does when the slot stops sending.
With a fourth descriptor, `shared_call` takes over.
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

RAISED, TRY_AGAIN, CANNOT_RUN = 1, 75, 126  # exit codes; as in sysexits.h and of a shell
CHUNK_BYTES = 65536
RUN, HIDE = b"r", b"h"  # the latter before another definition runs in the slot
SHARED_CALL = "rmqcluster.tasks.worker.shared_call"
EXIT_NOTICE = struct.Struct("B")  # the exit code
TIME_LIMIT = signal.SIGRTMAX - 1  # a signal that applications leave alone


class TimeLimit:
    """Handles that signal. The warm process makes it, so that no child is without it."""

    def __init__(self) -> None:
        self.wall_seconds, self._imported = 0.0, signal.getsignal(signal.SIGTERM)
        signal.signal(TIME_LIMIT, self._handle)

    def _handle(self, *_: object) -> None:
        if callable(own := signal.getsignal(signal.SIGTERM)) and own is not self._imported:
            signal.raise_signal(signal.SIGTERM)  # the function has installed its own handler
        else:
            lifecycle.interrupt(lifecycle.overdue(self.wall_seconds))


def run_child(
    loaded: Mapping[str, TaskFunction[..., Any]], variables: Mapping[str, str], descriptor: int, limit: TimeLimit
) -> NoReturn:
    """Whatever happens, the child does not return into the code of the process that it was forked from."""
    code, me = CANNOT_RUN, os.getpid()
    try:
        os.setpgid(0, 0)
        os.set_inheritable(descriptor, False)
        slot, leftovers = socket.socket(fileno=descriptor), Leftovers()
        slot.setblocking(True)  # the modules may have set a default timeout
        if (generator := sys.modules.get("numpy.random")) is not None:  # `random` seeds itself after a fork
            generator.seed()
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
            if os.getpid() != me:  # a process that the function has forked
                break
            while data:
                data = data[os.write(output, data) :]
            os.close(output)
            del payload, outcome
            if code or not (figures := leftovers.settle(job["cpu_seconds"], job["memory_bytes"])):
                with suppress(OSError):  # the function may have closed it
                    slot.send(EXIT_NOTICE.pack(code))
                break
            slot.send(figures)
            code = CANNOT_RUN
        if os.getpid() == me:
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
    """The exit code and the output."""
    if (error := outcome.error) is None:
        return 0, outcome.result
    message = "(its message cannot be shown)"
    with suppress(Exception):
        message = str(error)
    raised = Masker(masked).exception(type_name(error), message, lifecycle.traceback_of(error))
    retry = {"is_final": outcome.is_final, "retry_seconds": outcome.retry_seconds}
    return TRY_AGAIN if isinstance(error, Postpone) else RAISED, as_json({**raised, **retry}, "the exception")


def _next_task(slot: socket.socket) -> list[int]:
    """Its descriptors; none if this process is to end."""
    while (given := socket.recv_fds(slot, 1, 4))[0] == HIDE:
        with own_rollup() as rollups:
            prctl.hide_memory()
            socket.send_fds(slot, [HIDE], rollups)
    if not given[1]:  # nobody reads the last task's log any more
        nothing = os.open(os.devnull, os.O_WRONLY)
        os.dup2(nothing, 1)
        os.dup2(nothing, 2)
    return given[1]


def _receive(stdin: int, log: int) -> tuple[dict[str, Any], bytes]:
    os.dup2(log, 1)
    os.dup2(log, 2)
    head, _, payload = b"".join(iter(lambda: os.read(stdin, CHUNK_BYTES), b"")).partition(b"\n")
    os.close(stdin)
    os.close(log)
    return parse_json(head), payload


def _enter(directory: str, environment: Mapping[str, str], limits: Iterable[tuple[int, int]]) -> None:
    prctl.show_memory()  # or the slot could not count its pages
    os.chdir(directory)
    present = dict(os.environ)
    for name in present.keys() - environment.keys():
        del os.environ[name]
    for name, value in environment.items() - present.items():
        os.environ[name] = value
    for kind, most in limits:
        with suppress(ValueError):  # the modules have set a lower one
            resource.setrlimit(kind, (most, most))
    if (tempfile := sys.modules.get("tempfile")) is not None:
        tempfile.tempdir = None  # type: ignore[attr-defined]
