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
from dataclasses import dataclass, field, replace
from functools import partial
from multiprocessing import Pipe
from multiprocessing.connection import Connection
from pathlib import Path
from threading import Condition

from rmqcluster.base.process.procfs import marked
from rmqcluster.base.retry import Retry
from rmqcluster.base.strict_json import parse_json
from rmqcluster.errors import ConfigurationError
from rmqcluster.tasks.protocol.frameworks import warning_of
from rmqcluster.tasks.protocol.messages import Offer, Result, Ticket, encode
from rmqcluster.tasks.worker.call import CANNOT_RUN
from rmqcluster.tasks.worker.disk import remove_all
from rmqcluster.tasks.worker.home import IDLE_SECONDS, IMPORT_SECONDS, Home, python_argv
from rmqcluster.tasks.worker.link import SlotLink
from rmqcluster.tasks.worker.live_logs import LiveLogs
from rmqcluster.tasks.worker.runs import TASK_ID
from rmqcluster.tasks.worker.seats import SharedSlot, kind_of
from rmqcluster.tasks.worker.slot import END, PREPARE
from rmqcluster.tasks.worker.users import claim_user

log = logging.getLogger("rmqcluster.worker")

READY_SECONDS = 60.0  # beyond the time for the imports
END_SECONDS = 15.0
START_SECONDS = 1.0  # between two tries to start a process
INHERITED = ("PATH", "PYTHONPATH", "PYTHONDONTWRITEBYTECODE", "LANG", "TMPDIR")  # no password


@dataclass(slots=True, eq=False)
class _Slot:
    connection: Connection
    process: "subprocess.Popen[bytes]"
    place: Path  # below which its tasks write
    claim: socket.socket | None  # on its user
    kind: object = None  # of its last task
    link: SlotLink | None = None  # from a task that shares it until one that does not
    sharing: dict[Ticket, Offer] = field(default_factory=dict)

    def unlink(self) -> None:
        link, self.link = self.link, None
        if link is not None:
            link.close()

    def close(self) -> None:
        """It ends, with whatever it runs."""
        if self.link is not None:
            self.link.close()
        self.connection.close()
        with suppress(subprocess.TimeoutExpired):
            self.process.wait(END_SECONDS)
        remove_all(self.place)
        if self.claim is not None:
            self.claim.close()


class Slots:
    """Runs a task, or several that share it, in each slot. `on_result` is called on threads of its own."""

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
        in_place: bool = False,
    ) -> None:
        """Returns when each slot has imported the modules. Raises ConfigurationError if one cannot."""
        self._worker, self._on_result = worker, on_result
        self._home = Home(worker, directory, Path(), None, tuple(modules), secrets, import_seconds, idle_seconds)
        self._home = replace(self._home, environment=environment or {}, in_place=in_place)
        self._lock = Condition()  # guards the three below, and the slots' own fields
        self._free: list[_Slot] = []
        self._running: dict[Ticket, _Slot] = {}
        self._shared: dict[SharedSlot, _Slot] = {}
        self.logs = LiveLogs()
        self._pool = ThreadPoolExecutor(count, "slot")
        with ExitStack() as undo:
            undo.callback(self.close)
            self._free.extend(self._start() for _ in range(count))
            self.functions = self._prepare()
            undo.pop_all()

    def start(self, offer: Offer, shared: SharedSlot | None = None) -> None:
        """There must be a free slot, unless tasks with the same `shared` run."""
        with self._lock:  # on the caller's thread, or an order to end it could come first
            slot = self._running[offer.ticket] = (shared and self._shared.get(shared)) or self._take(offer)
            if shared is not None:
                self._shared[shared], slot.sharing[offer.ticket] = slot, offer
                slot.link = slot.link or SlotLink(
                    slot.connection, self.logs, self._shared_ended, partial(self._link_ended, slot)
                )
                slot.link.start(offer)
                return
            slot.unlink()
            with suppress(OSError):  # then it has no answer, either
                slot.connection.send_bytes(encode(offer))
        self._pool.submit(self._await_result, offer, slot)

    def end(self, ticket: Ticket) -> None:
        """Its result follows within seconds; if it has ended already, nothing happens."""
        with self._lock, suppress(OSError):
            if (slot := self._running.get(ticket)) is None:
                return
            if slot.link is not None:
                slot.link.end(ticket)
            else:
                slot.connection.send_bytes(END)

    def close(self) -> None:
        """End what still runs, and the processes."""
        for ticket in list(self._running):
            self.end(ticket)
        self._pool.shutdown()
        with self._lock:
            self._lock.wait_for(lambda: not self._shared, END_SECONDS)
            slots = [*self._free, *self._shared.values()]
            for slot in slots:  # all at once
                slot.unlink()
                slot.connection.close()
        for slot in slots:
            slot.close()

    def _take(self, offer: Offer) -> _Slot:
        """If possible one whose process can stay, or else the one that has been free for longest."""
        kind = kind_of(offer)
        slot = next((slot for slot in reversed(self._free) if slot.kind == kind), self._free[0])
        self._free.remove(slot)
        slot.kind = kind
        return slot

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
        if not self._home.in_place and (exposed := ", ".join(answers[0]["exposed"])):
            advice = "chmod 600 them" if os.geteuid() == 0 else "start the worker as root to keep tasks apart"
            log.warning(
                "every task can read the files of the secrets %s in %s; %s", exposed, self._home.secrets, advice
            )
        if answers[0]["threads"]:
            log.warning("the imports have started threads, which a task will not have; start them in its function")
        if answers[0]["sockets"]:
            log.warning("%s", warning_of(answers[0]["sockets"]))
        return tuple(sorted(answers[0]["functions"]))

    def _start(self) -> _Slot:
        with ExitStack() as undo:
            user, claim = claim_user() if os.geteuid() == 0 and not self._home.in_place else (None, None)
            if claim is not None:
                undo.enter_context(claim)
            place = Path(tempfile.mkdtemp(prefix="rmqcluster-slot-"))
            undo.callback(remove_all, place)
            place.chmod(0o711)  # tasks find their own directory in it, and see no other
            ours, theirs = Pipe()
            undo.enter_context(ours)
            with theirs:
                home = replace(self._home, place=place, user=user).as_argument()
                inherited = {name: value for name, value in os.environ.items() if name in INHERITED}
                process = subprocess.Popen(
                    python_argv("rmqcluster.tasks.worker.slot", str(theirs.fileno()), home),
                    env=(dict(os.environ) if self._home.in_place else inherited) | self._home.handed_variables(),
                    pass_fds=[theirs.fileno()],
                    start_new_session=True,
                )
            undo.pop_all()
        return _Slot(ours, process, place, claim)

    def _await_result(self, offer: Offer, slot: _Slot) -> None:
        try:
            result = self.logs.receive_result(slot.connection)
        except (EOFError, OSError):
            slot, result = self._replace(slot, f"{TASK_ID}={offer.ticket.task}"), self._lost(offer)
        with self._lock:
            del self._running[offer.ticket]
            self._free.append(slot)
        self._on_result(result)

    def _shared_ended(self, result: Result) -> None:
        with self._lock:
            slot = self._running.pop(result.ticket)
            del slot.sharing[result.ticket]
            if not slot.sharing:
                self._unshare(slot, slot)
        self._on_result(result)

    def _link_ended(self, slot: _Slot, link: SlotLink) -> None:
        with self._lock:
            if slot.link is not link:
                return
            if not (in_doubt := set(slot.sharing)):  # its next task finds out what has become of it
                slot.unlink()
                return
        successor = self._replace(slot)
        with self._lock:
            for ticket in slot.sharing:
                del self._running[ticket]
            self._unshare(slot, successor)
        for ticket, offer in slot.sharing.items():  # those that came during the replacement have not begun
            self._on_result(replace(self._lost(offer), again=ticket not in in_doubt, is_shared_failure=True))

    def _unshare(self, slot: _Slot, free: _Slot) -> None:
        self._shared = {shared: other for shared, other in self._shared.items() if other is not slot}
        self._free.append(free)
        self._lock.notify_all()

    def _replace(self, slot: _Slot, *marks: str) -> _Slot:
        """One whose process has ended. `marks`: what the processes of its tasks have in their environments."""
        slot.close()
        # Nobody else ends them now. What a function has forked shows the environment of the warm process.
        for left in [left for mark in (*marks, f"TMPDIR={slot.place}/") for left in marked(mark)]:
            with suppress(ProcessLookupError):
                os.kill(left.pid, signal.SIGKILL)
        return Retry(math.inf, START_SECONDS, (OSError, ConfigurationError)).call(self._start)

    def _lost(self, offer: Offer) -> Result:
        error = "the process that ran it has ended"
        return Result(self._worker, offer.ticket, offer.name, error, False, CANNOT_RUN, 0.0, 0.0, 0, "", b"")
