"""A child of the warm process: calls a function for each three descriptors that the slot sends.

The first has one line of JSON, and then the payload. The second takes the result or the exception, and the third the
log. After a result the child answers with its figures if it can take another task, and otherwise ends with code 0.
After an exception it ends with another code.
"""

import inspect
import os
import resource
import socket
import sys
import traceback
from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Any, NoReturn

from rmqcluster.process import prctl
from rmqcluster.protocol import functions
from rmqcluster.protocol.functions import Postpone, TaskFunction, as_json
from rmqcluster.protocol.messages import PAYLOAD_BYTES_MAX
from rmqcluster.strict_json import DEPTH_MAX, parse_json
from rmqcluster.worker.leftovers import Leftovers, flush
from rmqcluster.worker.masking import Masker

RAISED, TRY_AGAIN, CANNOT_RUN = 1, 75, 126  # exit codes; as in sysexits.h and of a shell
CHUNK_BYTES = 65536
HIDDEN_MODULES = (__name__, functions.__name__, "rmqcluster.worker.warm", "asyncio", "importlib")


def run_child(loaded: Mapping[str, TaskFunction[..., Any]], variables: Mapping[str, str], descriptor: int) -> NoReturn:
    """Whatever happens, the child does not return into the code of the process that it was forked from."""
    code, me = CANNOT_RUN, os.getpid()
    try:
        os.setpgid(0, 0)
        os.set_inheritable(descriptor, False)
        slot, leftovers = socket.socket(fileno=descriptor), Leftovers()
        slot.setblocking(True)  # the modules may have set a default timeout
        if (generator := sys.modules.get("numpy.random")) is not None:  # `random` seeds itself after a fork
            generator.seed()
        while descriptors := socket.recv_fds(slot, 1, 3)[1]:
            stdin, output, log = descriptors
            os.set_inheritable(output, False)
            job, payload = _receive(stdin, log)
            _enter(job["directory"], {**variables, **job["environment"]}, job["limits"])
            code, data = _outcome(loaded[job["function"]], payload, job["secrets"])
            if os.getpid() != me:  # a process that the function has forked
                break
            while data:
                data = data[os.write(output, data) :]
            os.close(output)
            del payload
            if code or not (figures := leftovers.settle(job["cpu_seconds"], job["memory_bytes"])):
                break
            slot.send(figures)
            code = CANNOT_RUN
    except Exception:
        code = CANNOT_RUN
        traceback.print_exc()
    finally:
        try:
            flush()
        finally:
            os._exit(code)


def traceback_of(error: BaseException) -> str:
    """From the first frame that is the user's."""
    trace = error.__traceback__
    while trace is not None and _is_hidden(str(trace.tb_frame.f_globals.get("__name__"))):
        trace = trace.tb_next
    return "".join(traceback.format_exception(type(error), error, trace))


def _is_hidden(module: str) -> bool:
    return module in HIDDEN_MODULES or module.partition(".")[0] in HIDDEN_MODULES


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


def _outcome(function: TaskFunction[..., Any], payload: bytes, secrets: Iterable[str]) -> tuple[int, bytes]:
    values = [os.environ[name] for name in secrets]
    with _Caught() as caught:
        return 0, _encoded(_call(function, payload), function.name)
    error, message = caught.error, "(its message cannot be shown)"
    with suppress(Exception):
        message = str(error)
    told = Masker(values).exception(type(error).__name__, message, traceback_of(error))
    return TRY_AGAIN if isinstance(error, Postpone) else RAISED, as_json(told, "the exception")


class _Caught:
    """SystemExit, KeyboardInterrupt and CancelledError are outcomes of a task like any other exception."""

    error: BaseException

    def __enter__(self) -> "_Caught":
        return self

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> bool:
        if error is not None:
            self.error = error
        return True


def _call(function: TaskFunction[..., Any], payload: bytes) -> object:
    args, kwargs = _arguments(function.name, payload)
    try:
        value = function.function(*args, **kwargs)
    except TypeError:
        _check_fit(function, args, kwargs)  # only now, as it takes longer than a small task
        raise
    if inspect.iscoroutine(value):
        import asyncio

        return asyncio.run(value)
    return value


def _arguments(name: str, payload: bytes) -> tuple[list[Any], dict[str, Any]]:
    advice = 'give the arguments as a JSON object, like {"width": 400}, or as an array'
    try:
        given = parse_json(payload) if payload.strip() else {}
    except ValueError as error:
        raise ValueError(f"the payload of {name}() is not JSON ({error}); {advice}") from None
    if isinstance(given, dict):
        return [], given
    if isinstance(given, list):
        return given, {}
    raise TypeError(f"the payload of {name}() is a single value; {advice}")


def _check_fit(function: TaskFunction[..., Any], args: list[Any], kwargs: dict[str, Any]) -> None:
    signature = inspect.signature(function.function)
    try:
        signature.bind(*args, **kwargs)
    except TypeError as error:
        raise TypeError(
            f"the payload does not fit {function.name}({', '.join(signature.parameters)}): {error}"
        ) from None


def _encoded(value: object, name: str) -> bytes:
    data = as_json(value, f"the result of {name}()")
    if len(data) > PAYLOAD_BYTES_MAX:
        size = f"{len(data)} bytes as JSON, and the limit is {PAYLOAD_BYTES_MAX}"
        raise ValueError(f"the result of {name}() has {size}; store it elsewhere and return where it is")
    if data.count(b"[") + data.count(b"{") > DEPTH_MAX:
        try:
            parse_json(data)  # as the caller will
        except ValueError as error:
            raise ValueError(f"the result of {name}() is {error}") from None
    return data
