"""The processes in which a worker runs its tasks, seen from the worker."""

import logging
import math
import os
import signal
import socket
import subprocess
import tempfile
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from dataclasses import dataclass, replace
from multiprocessing import Pipe
from multiprocessing.connection import Connection
from pathlib import Path
from threading import Lock

from rmqcluster.errors import ConfigurationError
from rmqcluster.process.procfs import marked
from rmqcluster.protocol.messages import Offer, Result, Ticket, decode, encode
from rmqcluster.retry import Retry
from rmqcluster.strict_json import parse_json
from rmqcluster.worker.call import CANNOT_RUN
from rmqcluster.worker.disk import remove_all
from rmqcluster.worker.home import IDLE_SECONDS, IMPORT_SECONDS, Home, python_argv
from rmqcluster.worker.slot import END, PREPARE, TASK_ID
from rmqcluster.worker.users import claim_user

log = logging.getLogger("rmqcluster.worker")

READY_SECONDS = 60.0  # beyond the time for the imports
END_SECONDS = 15.0
START_SECONDS = 1.0  # between two tries to start a process
INHERITED = ("PATH", "PYTHONPATH", "PYTHONDONTWRITEBYTECODE", "LANG", "TMPDIR")  # no password


@dataclass(frozen=True, slots=True)
class _Slot:
    connection: Connection
    process: "subprocess.Popen[bytes]"
    place: Path  # below which its tasks write
    claim: socket.socket | None  # on its user

    def close(self) -> None:
        """It ends, with whatever it runs."""
        self.connection.close()
        with suppress(subprocess.TimeoutExpired):
            self.process.wait(END_SECONDS)
        remove_all(self.place)
        if self.claim is not None:
            self.claim.close()


class Slots:
    """Runs as many tasks at a time as there are slots. `on_result` is called on threads of its own."""

    def __init__(
        self,
        count: int,
        worker: str,
        directory: Path,
        on_result: Callable[[Result], object],
        modules: Sequence[str] = (),
        secrets: Path | None = None,
        import_seconds: float = IMPORT_SECONDS,
        idle_seconds: float = IDLE_SECONDS,
        environment: Mapping[str, str] | None = None,
    ) -> None:
        """Returns when each slot has imported the modules. Raises ConfigurationError if one cannot."""
        self._worker, self._on_result = worker, on_result
        self._home = Home(worker, directory, Path(), None, tuple(modules), secrets, import_seconds, idle_seconds)
        self._home = replace(self._home, environment=environment or {})
        self._lock = Lock()  # guards the two below
        self._free: list[_Slot] = []
        self._running: dict[Ticket, _Slot] = {}
        self._pool = ThreadPoolExecutor(count, "slot")
        with ExitStack() as undo:
            undo.callback(self.close)
            self._free.extend(self._start() for _ in range(count))
            self.functions = self._prepare()
            undo.pop_all()

    def start(self, offer: Offer) -> None:
        """There must be a free slot."""
        with self._lock:  # on the caller's thread, or an order to end it could come first
            slot = self._running[offer.ticket] = self._free.pop()
            with suppress(OSError):  # then it has no answer, either
                slot.connection.send_bytes(encode(offer))
        self._pool.submit(self._await_result, offer, slot)

    def end(self, ticket: Ticket) -> None:
        """Its result follows within a second or so; if it has ended already, nothing happens."""
        with self._lock, suppress(OSError):
            if ticket in self._running:
                self._running[ticket].connection.send_bytes(END)

    def close(self) -> None:
        """End what still runs, and the processes."""
        for ticket in list(self._running):
            self.end(ticket)
        self._pool.shutdown()
        for slot in self._free:  # all at once
            slot.connection.close()
        for slot in self._free:
            slot.close()

    def _prepare(self) -> tuple[str, ...]:
        """The references of the functions. A slot that replaces another imports them with its first function."""
        answers = []
        try:
            for slot in self._free:
                slot.connection.send_bytes(PREPARE)
            for slot in self._free:
                if not slot.connection.poll(self._home.import_seconds + READY_SECONDS):
                    raise ConfigurationError("a slot of this worker does not start in time; is its host overloaded?")
                answers.append(parse_json(slot.connection.recv_bytes()))
                if answers[-1]["error"]:
                    raise ConfigurationError(answers[-1]["error"])
        except (EOFError, OSError):
            raise ConfigurationError("a slot of this worker has ended at its start; see above for why") from None
        if exposed := ", ".join(answers[0]["exposed"]):
            advice = "chmod 600 them" if os.geteuid() == 0 else "start the worker as root to keep tasks apart"
            log.warning(
                "every task can read the files of the secrets %s in %s; %s", exposed, self._home.secrets, advice
            )
        if answers[0]["threads"]:
            log.warning("the imports have started threads, which a task will not have; start them in its function")
        return tuple(sorted(answers[0]["functions"]))

    def _start(self) -> _Slot:
        with ExitStack() as undo:
            user, claim = claim_user() if os.geteuid() == 0 else (None, None)
            if claim is not None:
                undo.enter_context(claim)
            place = Path(tempfile.mkdtemp(prefix="rmqcluster-slot-"))
            undo.callback(remove_all, place)
            place.chmod(0o711)  # tasks find their own directory in it, and see no other
            ours, theirs = Pipe()
            undo.enter_context(ours)
            with theirs:
                home = replace(self._home, place=place, user=user).as_argument()
                process = subprocess.Popen(
                    python_argv("rmqcluster.worker.slot", str(theirs.fileno()), home),
                    env={name: value for name, value in os.environ.items() if name in INHERITED}
                    | self._home.handed_variables(),
                    pass_fds=[theirs.fileno()],
                    start_new_session=True,
                )
            undo.pop_all()
        return _Slot(ours, process, place, claim)

    def _await_result(self, offer: Offer, slot: _Slot) -> None:
        try:
            result = decode(Result.kind, slot.connection.recv_bytes())
            assert isinstance(result, Result)
        except (EOFError, OSError):
            slot.close()
            # Nobody else ends them now. What a function has forked shows the environment of the warm process.
            for left in marked(f"{TASK_ID}={offer.ticket.task}") + marked(f"TMPDIR={slot.place}/"):
                with suppress(ProcessLookupError):
                    os.kill(left.pid, signal.SIGKILL)
            slot = Retry(math.inf, START_SECONDS, (OSError, ConfigurationError)).call(self._start)
            error = "the process that ran it has ended"
            result = Result(self._worker, offer.ticket, offer.name, error, False, CANNOT_RUN, 0.0, 0.0, 0, "", b"")
        with self._lock:
            del self._running[offer.ticket]
            self._free.append(slot)
        self._on_result(result)
