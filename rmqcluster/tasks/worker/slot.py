"""One slot of a worker. It is a process of its own, which runs one task after the other and keeps them apart.

An executable runs as a child of the slot. A function runs in a child of the slot's *warm process*, which has imported
the application (`application.py`). That child is reused only for a task with the same definition, limits and secrets. A
few such children are kept, stopped, while tasks of other definitions with the same secrets run. While async tasks share
the slot, it runs many at a time instead (`shared_slot.py`).

The slot adopts the orphans of whatever it starts, so no descendant of a task escapes it. When the worker ends in any
way, the slot sees its connection close, ends its task, and exits. The worker's side is in `slots.py`.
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

# Processor seconds that are added to the rlimit of a function's process, since that limit covers all of its runs.
# The process is not reused once they have used these up.
SPARE_SECONDS = 10
IDLE_LOOK_SECONDS = 1.0  # between two checks of an idle child
END = b"end"  # the worker's order to end the running task
PREPARE = b"prepare"  # its order to import the application's modules


class Slot:
    """Serves the worker's orders, which arrive on `connection`."""

    def __init__(self, connection: Connection, home: Home) -> None:
        self._connection = connection
        self._home = home
        self._application = Application(home, connection.fileno())
        self._masker = Masker(home.secret_values())

    def serve(self) -> None:
        """Run what is offered until the connection ends."""
        try:
            while True:
                self._rest()
                message = self._connection.recv_bytes()
                if message == PREPARE:
                    self._connection.send_bytes(as_json(self._prepare(), "what a slot has"))
                elif message == END:  # Its task has already ended.
                    self._application.end_child()
                elif message == SHARE:
                    serve_shared(self._connection, self._home, self._application)
                else:
                    offer = decode(Offer.kind, message)
                    assert isinstance(offer, Offer)
                    self._connection.send_bytes(encode(self._result(offer)))
        except (EOFError, ConnectionError):
            return
        finally:
            self._application.dismiss()
            self._application.close()

    def _rest(self) -> None:
        """Watch the idle children until the worker sends something, or until no child is left.

        A child is ended if it has been idle for too long, or if it is active although it has no task.
        """
        application = self._application
        idle_seconds = self._home.idle_seconds
        events = select.poll()
        events.register(self._connection, select.POLLIN)
        application.dismiss(idle_seconds)
        while application.has_children and not events.poll(1000 * min(IDLE_LOOK_SECONDS, idle_seconds)):
            if application.has_child and not application.is_at_rest():
                application.end_child(0.0)
            application.dismiss(idle_seconds)

    def _prepare(self) -> dict[str, object]:
        """Import the application's modules, and return the answer to `PREPARE`.

        It has the error, if any, the functions, the secrets whose files every task could read (`exposed`), and the
        threads and sockets that the imports have left.
        """
        home = self._home
        application = self._application
        error = ""
        try:
            application.prepare()
        except (NotHere, OSError) as failure:
            error = Masker(home.secret_values()).clean(str(failure))
        files = [home.secrets / name for name in secret_names(home.secrets)] if home.secrets else []
        exposed = sorted(path.name for path in set(files) - set(unreadable(files, home.user)))
        leftovers = {"threads": application.threads, "sockets": application.sockets}
        return {"error": error, "functions": application.functions, "exposed": exposed, **leftovers}

    def _result(self, offer: Offer) -> Result:
        """Run one task in a new temporary directory, and return its result. A refusal becomes a result too."""
        home = self._home
        began = time.monotonic()
        directory = None
        outcome = RunOutcome()
        masker = self._masker
        try:
            secrets = {variable_of(name): read_secret(home.secrets, name) for name in offer.secrets}
            masker = Masker([*secrets.values(), *home.secret_values()]) if secrets else masker
            directory = Path(tempfile.mkdtemp(dir=home.place))
            if offer.function:
                self._call(offer, directory, secrets, masker, outcome)
                read_exception(outcome, masker)
            else:
                self._execute(offer, directory, secrets, masker, outcome)
        except NotAllowed as refusal:
            outcome.error = str(refusal)
            outcome.again = isinstance(refusal, NotHere)
        except RunLost as loss:
            outcome.error = str(loss)
            self._application.close()
        except OSError as error:
            # For example a full disk, or no more processes. If the task has not begun, another worker may run it.
            outcome.error = f"this worker has a problem: {error}"
            outcome.again = outcome.meter is None
            if outcome.meter is not None:
                self._application.close()
        finally:
            if outcome.error:
                self._application.end_child()
            if directory is not None:
                remove(directory)
        usage = (outcome.meter.cpu_seconds, outcome.meter.memory_bytes) if outcome.meter else (0.0, 0)
        return outcome.result(home.worker, offer, masker, time.monotonic() - began, *usage)

    def _execute(
        self, offer: Offer, directory: Path, secrets: dict[str, str], masker: Masker, outcome: RunOutcome
    ) -> None:
        """Run a task that is an executable, and fill in its outcome."""
        home = self._home
        path = find(self._home.directory, offer.run)
        self._application.dismiss()
        environment = environment_of(offer, home, directory, secrets)
        limits = kernel_limits(offer.limits, home)
        with Pipes(None, offer.payload, PAYLOAD_BYTES_MAX + 1) as pipes:
            home.give(directory, pipes)
            try:
                pid = home.launch(Program([str(path)], environment, directory, home.user, limits=limits), pipes)
            except CommandFailed as error:
                raise NotAllowed(why_not_started(path) or str(error)) from None
            self._watch(Executable(pid, self._application.warm), pipes, offer, masker, outcome)
        if outcome.code in NOT_STARTED and (cause := wrong_line_endings(path)):
            outcome.error = f"{outcome.error}: {cause}"

    def _call(
        self, offer: Offer, directory: Path, secrets: dict[str, str], masker: Masker, outcome: RunOutcome
    ) -> None:
        """Run a task that is a function, and fill in its outcome.

        If a reused child turns out to have died before it read the task, run the task again in a new child.
        """
        home = self._home
        application = self._application
        application.prepare((offer.name, offer.function, offer.environment, secrets, offer.limits), secrets)
        if offer.function not in application.functions:
            raise NotHere(f"this worker has no function {offer.function}")
        job = {
            "function": offer.function,
            "directory": str(home.working_directory(directory)),
            "environment": environment_of(offer, home, directory, secrets),
            "task": [offer.ticket.task, offer.ticket.attempt, offer.key, offer.name, offer.failures + 1],
            "masked": [*secrets.values(), *home.secret_values()],
            "limits": kernel_limits(offer.limits, home, SPARE_SECONDS),
            "wall_seconds": offer.limits.wall_seconds,
            "cpu_seconds": offer.limits.cpu_seconds,
            "memory_bytes": offer.limits.memory_bytes,
        }
        with Pipes(None, as_json(job, "a task") + b"\n" + offer.payload, PAYLOAD_BYTES_MAX + 1) as pipes:
            home.give(directory, pipes)
            had_child = application.has_child
            application.begin(pipes)
            self._watch(application, pipes, offer, masker, outcome)
            died_idle = had_child and not application.has_child and pipes.has_unread_input
        if died_idle and not self._connection.poll():  # A waiting message would be the order to end the task.
            outcome.error = ""
            outcome.meter = None
            self._call(offer, directory, secrets, masker, outcome)

    def _watch(self, running: Running, pipes: Pipes, offer: Offer, masker: Masker, outcome: RunOutcome) -> None:
        """Enforce the limits of a started task and send its log until it has ended. Record in `outcome` how it
        ended.
        """
        forked = self._application if running is self._application else None
        outcome.meter = Meter(running, offer.limits, self._home.user, time.monotonic(), forked)
        sender = LogSender(self._connection, offer.ticket, time.monotonic())
        send_log = partial(sender.send_if_due, lambda: pipes.stderr, masker)
        try:
            reason, ending = watch(running, pipes, outcome.meter, offer.limits, self._connection.fileno(), send_log)
        finally:
            pipes.drain()
            outcome.log = pipes.stderr.decode("utf-8", "replace")
        reason = reason or (TOO_LONG if pipes.is_stdout_full else "")
        outcome.error = reason or in_words(ending.code)
        outcome.again = ending.code == TRY_AGAIN and not reason
        outcome.code = ending.code
        outcome.output = pipes.stdout[:PAYLOAD_BYTES_MAX]
        outcome.was_cut_short = bool(reason)


def main(descriptor: str, told: str) -> None:
    """Run the slot's process. `descriptor` is its connection to the worker, and `told` is from `Home.as_argument`."""
    home = Home.of_argument(told)
    oom_score()  # Open it now, while `hide_memory` does not prevent that yet.
    prctl.adopt_orphans()
    prctl.forbid_new_privileges()  # A process that became another user could not be killed.
    prctl.hide_memory()
    if home.user is not None:
        with suppress(PermissionError):
            os.setgroups([])  # Without root's groups, `acting_as` can read no more than a task can.
    try:
        Slot(Connection(int(descriptor)), home).serve()
    finally:
        remove_all(home.place)
