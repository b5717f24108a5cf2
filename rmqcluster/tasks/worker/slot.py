"""One slot of a worker, a process of its own: runs one task after the other, and keeps them apart.

A function's process stays for the next task only if that has the same definition, limits and secrets.
A few are kept, stopped, while tasks of other definitions with the same secrets run.
It adopts the orphans of what it starts, so no descendant of a task escapes it. When the worker ends in any way, the
slot sees its connection closed, ends its task and itself.
"""

import os
import select
import tempfile
import time
from contextlib import suppress
from functools import partial
from multiprocessing.connection import Connection
from pathlib import Path

from rmqcluster.base.process import prctl
from rmqcluster.base.process.launch import Program
from rmqcluster.base.process.pipes import Pipes
from rmqcluster.errors import CommandFailed
from rmqcluster.tasks.protocol.functions import as_json, variable_of
from rmqcluster.tasks.protocol.messages import PAYLOAD_BYTES_MAX, Offer, Result, decode, encode
from rmqcluster.tasks.worker.application import Application
from rmqcluster.tasks.worker.call import TRY_AGAIN
from rmqcluster.tasks.worker.disk import remove, remove_all
from rmqcluster.tasks.worker.executables import NOT_STARTED, Executable, find, why_not_started, wrong_line_endings
from rmqcluster.tasks.worker.home import Home, oom_score
from rmqcluster.tasks.worker.link import SHARE
from rmqcluster.tasks.worker.live_logs import LogSender
from rmqcluster.tasks.worker.masking import Masker
from rmqcluster.tasks.worker.refusals import NotAllowed, NotHere
from rmqcluster.tasks.worker.runs import RunOutcome, environment_of, in_words, kernel_limits, read_exception
from rmqcluster.tasks.worker.secret_files import read_secret, secret_names
from rmqcluster.tasks.worker.shared_slot import serve_shared
from rmqcluster.tasks.worker.users import unreadable
from rmqcluster.tasks.worker.watch import TOO_LONG, Meter, RunLost, Running, watch

SPARE_SECONDS = 10  # of processor time: the kernel's limit is for a process, which ends once its runs have used these
IDLE_LOOK_SECONDS = 1.0
END, PREPARE = b"end", b"prepare"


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
                elif given == SHARE:
                    serve_shared(self._connection, self._home, self._application)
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
        home, began, here, one, masker = self._home, time.monotonic(), None, RunOutcome(), self._masker
        try:
            secrets = {variable_of(name): read_secret(home.secrets, name) for name in offer.secrets}
            masker = Masker([*secrets.values(), *home.secret_values()]) if secrets else masker
            here = Path(tempfile.mkdtemp(dir=home.place))
            (self._call if offer.function else self._execute)(offer, here, secrets, masker, one)
            if offer.function:
                read_exception(one, masker)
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
        used = (one.meter.cpu_seconds, one.meter.memory_bytes) if one.meter else (0.0, 0)
        return one.result(home.worker, offer, masker, time.monotonic() - began, *used)

    def _execute(self, offer: Offer, here: Path, secrets: dict[str, str], masker: Masker, one: RunOutcome) -> None:
        home, path = self._home, find(self._home.directory, offer.run)
        self._application.dismiss()
        environment, limits = environment_of(offer, home, here, secrets), kernel_limits(offer.limits, home)
        with Pipes(None, offer.payload, PAYLOAD_BYTES_MAX + 1) as pipes:
            home.give(here, pipes)
            try:
                pid = home.launch(Program([str(path)], environment, here, home.user, limits=limits), pipes)
            except CommandFailed as error:
                raise NotAllowed(why_not_started(path) or str(error)) from None
            self._watch(Executable(pid, self._application.warm), pipes, offer, masker, one)
        if one.code in NOT_STARTED and (cause := wrong_line_endings(path)):
            one.error = f"{one.error}: {cause}"

    def _call(self, offer: Offer, here: Path, secrets: dict[str, str], masker: Masker, one: RunOutcome) -> None:
        home, application = self._home, self._application
        application.prepare((offer.name, offer.function, offer.environment, secrets, offer.limits), secrets)
        if offer.function not in application.functions:
            raise NotHere(f"this worker has no function {offer.function}")
        job = {
            "function": offer.function,
            "directory": str(home.working_directory(here)),
            "environment": environment_of(offer, home, here, secrets),
            "task": [offer.ticket.task, offer.ticket.attempt, offer.key, offer.name, offer.failures + 1],
            "masked": [*secrets.values(), *home.secret_values()],
            "limits": kernel_limits(offer.limits, home, SPARE_SECONDS),
            "wall_seconds": offer.limits.wall_seconds,
            "cpu_seconds": offer.limits.cpu_seconds,
            "memory_bytes": offer.limits.memory_bytes,
        }
        with Pipes(None, as_json(job, "a task") + b"\n" + offer.payload, PAYLOAD_BYTES_MAX + 1) as pipes:
            home.give(here, pipes)
            had_child = application.has_child
            application.begin(pipes)
            self._watch(application, pipes, offer, masker, one)
            died_idle = had_child and not application.has_child and pipes.has_unread_input
        if died_idle and not self._connection.poll():  # or it has the order to end
            one.error, one.meter = "", None
            self._call(offer, here, secrets, masker, one)

    def _watch(self, running: Running, pipes: Pipes, offer: Offer, masker: Masker, one: RunOutcome) -> None:
        forked = self._application if running is self._application else None
        one.meter = Meter(running, offer.limits, self._home.user, time.monotonic(), forked)
        sender = LogSender(self._connection, offer.ticket, time.monotonic())
        send_log = partial(sender.send_if_due, lambda: pipes.stderr, masker)
        try:
            why, ending = watch(running, pipes, one.meter, offer.limits, self._connection.fileno(), send_log)
        finally:
            pipes.drain()
            one.log = pipes.stderr.decode("utf-8", "replace")
        why = why or (TOO_LONG if pipes.is_stdout_full else "")
        one.error, one.again = why or in_words(ending.code), ending.code == TRY_AGAIN and not why
        one.code, one.output, one.was_cut_short = ending.code, pipes.stdout[:PAYLOAD_BYTES_MAX], bool(why)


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
