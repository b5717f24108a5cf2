"""One slot of a worker, a process of its own: runs one task after the other, and keeps them apart.

A function's process stays for the next task only if that has the same definition, limits and secrets.
A few are kept, stopped, while tasks of other definitions with the same secrets run.
It adopts the orphans of what it starts, so no descendant of a task escapes it. When the worker ends in any way, the
slot sees its connection closed, ends its task and itself.
"""

import os
import resource
import select
import tempfile
import time
from contextlib import suppress
from dataclasses import dataclass
from multiprocessing.connection import Connection
from pathlib import Path
from signal import Signals

from rmqcluster.errors import CommandFailed
from rmqcluster.process import prctl
from rmqcluster.process.launch import Program
from rmqcluster.process.pipes import Pipes
from rmqcluster.protocol.control import RetryIn
from rmqcluster.protocol.functions import as_json, variable_of
from rmqcluster.protocol.messages import PAYLOAD_BYTES_MAX, Limits, Offer, Result, decode, encode
from rmqcluster.strict_json import parse_json
from rmqcluster.worker.application import Application
from rmqcluster.worker.call import CANNOT_RUN, RAISED, TRY_AGAIN
from rmqcluster.worker.disk import remove, remove_all
from rmqcluster.worker.executables import NOT_STARTED, Executable, find, why_not_started, wrong_line_endings
from rmqcluster.worker.home import Home, oom_score
from rmqcluster.worker.masking import Masker, shortened
from rmqcluster.worker.refusals import NotAllowed, NotHere
from rmqcluster.worker.secret_files import read_secret, secret_names
from rmqcluster.worker.users import unreadable
from rmqcluster.worker.watch import TOO_LONG, Meter, RunLost, Running, watch

LOG_CHARACTERS = ERROR_CHARACTERS = 8192
SPARE_THREADS = 1000  # the kernel counts threads as processes, and those of other containers' slots with the same user
SPARE_SECONDS = 10  # of processor time: the kernel's limit is for a process, which ends once its runs have used these
IDLE_LOOK_SECONDS = 1.0
END, PREPARE = b"end", b"prepare"
TASK_ID = "RMQCLUSTER_TASK_ID"


@dataclass(slots=True)
class _Outcome:
    """Of one run, as far as it got."""

    error: str = ""
    again: bool = False
    code: int = CANNOT_RUN
    log: str = ""
    output: bytes = b""
    raised: bool = False
    is_final: bool = False
    retry_seconds: float | None = None
    was_cut_short: bool = False  # by a limit or an order
    meter: Meter | None = None  # once it has begun


class Slot:
    def __init__(self, connection: Connection, home: Home) -> None:
        self._connection, self._home = connection, home
        self._application = Application(home, connection.fileno())
        self._masker = Masker(home.secret_values())

    def serve(self) -> None:
        """Run what is offered until the connection ends."""
        try:
            while True:
                self._rest()
                given = self._connection.recv_bytes()
                if given == PREPARE:
                    self._connection.send_bytes(as_json(self._prepare(), "what a slot has"))
                elif given == END:  # too late for its task
                    self._application.end_child()
                else:
                    offer = decode(Offer.kind, given)
                    assert isinstance(offer, Offer)
                    self._connection.send_bytes(encode(self._result(offer)))
        except (EOFError, ConnectionError):
            return
        finally:
            self._application.dismiss()
            self._application.close()

    def _rest(self) -> None:
        """Until the worker says something, or no child waits for another task any more."""
        application, idle_seconds = self._application, self._home.idle_seconds
        events = select.poll()
        events.register(self._connection, select.POLLIN)
        application.dismiss(idle_seconds)
        while application.has_children and not events.poll(1000 * min(IDLE_LOOK_SECONDS, idle_seconds)):
            if application.has_child and not application.is_at_rest():
                application.end_child(0.0)
            application.dismiss(idle_seconds)

    def _prepare(self) -> dict[str, object]:
        home, application, error = self._home, self._application, ""
        try:
            application.prepare()
        except (NotHere, OSError) as trouble:
            error = Masker(home.secret_values()).clean(str(trouble))
        files = [home.secrets / name for name in secret_names(home.secrets)] if home.secrets else []
        exposed = sorted(path.name for path in set(files) - set(unreadable(files, home.user)))
        left = {"threads": application.threads, "sockets": application.sockets}
        return {"error": error, "functions": application.functions, "exposed": exposed, **left}

    def _result(self, offer: Offer) -> Result:
        home, began, here, one, masker = self._home, time.monotonic(), None, _Outcome(), self._masker
        try:
            secrets = {variable_of(name): read_secret(home.secrets, name) for name in offer.secrets}
            masker = Masker([*secrets.values(), *home.secret_values()]) if secrets else masker
            here = Path(tempfile.mkdtemp(dir=home.place))
            (self._call if offer.function else self._execute)(offer, here, secrets, one)
            if offer.function:
                _read_exception(one, masker)
        except NotAllowed as refusal:
            one.error, one.again = str(refusal), isinstance(refusal, NotHere)
        except RunLost as loss:
            one.error = str(loss)
            self._application.close()
        except OSError as trouble:  # a full disk, no more processes: if it has not begun, another worker may run it
            one.error, one.again = f"this worker has a problem: {trouble}", one.meter is None
            if one.meter is not None:
                self._application.close()
        finally:
            if one.error:
                self._application.end_child()
            if here is not None:
                remove(here)
        error, log = shortened(masker.clean(one.error), ERROR_CHARACTERS), masker.clean(one.log)[-LOG_CHARACTERS:]
        used = (one.meter.cpu_seconds, one.meter.memory_bytes) if one.meter else (0.0, 0)
        how = one.again, one.code, time.monotonic() - began, *used
        told = log, one.output, one.raised
        return Result(
            home.worker,
            offer.ticket,
            offer.name,
            error,
            *how,
            *told,
            is_final=one.is_final,
            retry_seconds=one.retry_seconds,
        )

    def _execute(self, offer: Offer, here: Path, secrets: dict[str, str], one: _Outcome) -> None:
        home, path = self._home, find(self._home.directory, offer.run)
        self._application.dismiss()
        environment, limits = _environment(offer, home, here, secrets), _kernel_limits(offer.limits, home)
        with Pipes(None, offer.payload, PAYLOAD_BYTES_MAX + 1) as pipes:
            home.give(here, pipes)
            try:
                pid = home.launch(Program([str(path)], environment, here, home.user, limits=limits), pipes)
            except CommandFailed as error:
                raise NotAllowed(why_not_started(path) or str(error)) from None
            self._watch(Executable(pid, self._application.warm), pipes, offer.limits, one)
        if one.code in NOT_STARTED and (cause := wrong_line_endings(path)):
            one.error = f"{one.error}: {cause}"

    def _call(self, offer: Offer, here: Path, secrets: dict[str, str], one: _Outcome) -> None:
        home, application = self._home, self._application
        application.prepare((offer.name, offer.function, offer.environment, secrets, offer.limits), secrets)
        if offer.function not in application.functions:
            raise NotHere(f"this worker has no function {offer.function}")
        job = {
            "function": offer.function,
            "directory": str(here),
            "environment": _environment(offer, home, here, secrets),
            "task": [offer.ticket.task, offer.ticket.attempt, offer.key, offer.name],
            "masked": [*secrets.values(), *home.secret_values()],
            "limits": _kernel_limits(offer.limits, home, SPARE_SECONDS),
            "wall_seconds": offer.limits.wall_seconds,
            "cpu_seconds": offer.limits.cpu_seconds,
            "memory_bytes": offer.limits.memory_bytes,
        }
        with Pipes(None, as_json(job, "a task") + b"\n" + offer.payload, PAYLOAD_BYTES_MAX + 1) as pipes:
            home.give(here, pipes)
            had_child = application.has_child
            application.begin(pipes)
            self._watch(application, pipes, offer.limits, one)
            died_idle = had_child and not application.has_child and pipes.has_unread_input
        if died_idle and not self._connection.poll():  # or it has the order to end
            one.error, one.meter = "", None
            self._call(offer, here, secrets, one)

    def _watch(self, running: Running, pipes: Pipes, limits: Limits, one: _Outcome) -> None:
        forked = self._application if running is self._application else None
        one.meter = Meter(running, limits, self._home.user, time.monotonic(), forked)
        try:
            why, ending = watch(running, pipes, one.meter, limits, self._connection.fileno())
        finally:
            pipes.drain()
            one.log = pipes.stderr.decode("utf-8", "replace")
        why = why or (TOO_LONG if pipes.is_stdout_full else "")
        one.error, one.again = why or _in_words(ending.code), ending.code == TRY_AGAIN and not why
        one.code, one.output, one.was_cut_short = ending.code, pipes.stdout[:PAYLOAD_BYTES_MAX], bool(why)


def _read_exception(one: _Outcome, masker: Masker) -> None:
    """A function's output is its result, its exception, or nothing. The child is not trusted to keep to that."""
    if not one.error:
        one.error = "" if one.output else "ended without a result"
        return
    output, one.output = one.output, b""
    if one.code in (RAISED, TRY_AGAIN):
        with suppress(ValueError, TypeError, KeyError):
            given = parse_json(output)
            told = masker.exception(*(str(given[name]) for name in ("type", "message", "traceback")))
            if not one.again:  # at the time limit, it shows where the function was
                one.log += ("\n" if one.log and not one.log.endswith("\n") else "") + shortened(told["traceback"], 6000)
            if not one.was_cut_short:
                one.error = f"{told['type']}: {told['message']}".removesuffix(": ") or one.error
                one.output, one.raised = as_json(told, "an exception"), True
                one.is_final = given["is_final"] is True
                if given["retry_seconds"] is not None:
                    one.retry_seconds = RetryIn(given["retry_seconds"]).seconds


def _environment(offer: Offer, home: Home, here: Path, secrets: dict[str, str]) -> dict[str, str]:
    pairs = [one.partition("=") for one in offer.environment]
    if not all(name and sign for name, sign, _ in pairs):
        raise NotAllowed("its environment has an entry that is not like NAME=value")
    ticket = offer.ticket
    own = {TASK_ID: ticket.task, "RMQCLUSTER_TASK_ATTEMPT": str(ticket.attempt), "RMQCLUSTER_TASK_KEY": offer.key}
    return home.variables(here) | {name: value for name, _, value in pairs} | secrets | own


def _kernel_limits(limits: Limits, home: Home, spare_seconds: int = 0) -> list[tuple[int, int]]:
    """What the kernel watches by itself, at most this worker's own limits; `watch` looks at all processes together.

    None is for memory: the kernel's limits count address space, of which threads and runtimes reserve gigabytes.
    """
    seconds = round(limits.cpu_seconds) + 2 + spare_seconds  # later than `watch`, which says why
    wanted = {resource.RLIMIT_CPU: seconds, resource.RLIMIT_CORE: 0}
    if home.user is not None:  # a fork bomb would fill the host between two looks
        wanted[resource.RLIMIT_NPROC] = limits.processes + SPARE_THREADS
    return [(kind, _clamped(kind, most)) for kind, most in wanted.items()]


def _clamped(kind: int, wanted: int) -> int:
    _, own = resource.getrlimit(kind)
    return wanted if own == resource.RLIM_INFINITY else min(wanted, own)


def _in_words(code: int) -> str:
    if code < 0:
        known = {int(one): one.name for one in Signals}
        return f"ended by {known.get(-code, f'signal {-code}')}"
    return f"exit code {code}" if code else ""


def main(descriptor: str, told: str) -> None:
    home = Home.of_argument(told)
    oom_score()
    prctl.adopt_orphans()
    prctl.forbid_new_privileges()  # what became another user could not be ended
    prctl.hide_memory()
    if home.user is not None:
        with suppress(PermissionError):
            os.setgroups([])  # so that `acting_as` can read no more than a task
    try:
        Slot(Connection(int(descriptor)), home).serve()
    finally:
        remove_all(home.place)
