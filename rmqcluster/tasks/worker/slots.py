"""The worker's side of its slots: starts their processes, hands them tasks, and collects the results.

Each slot is a process that runs `slot.py`. It runs one task at a time, or many tasks of one async function while it is
*shared*. A slot whose process dies is replaced.
"""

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

READY_SECONDS = 60.0  # how long a slot may take to start, on top of the time for the imports
END_SECONDS = 15.0  # how long to wait for a slot to end
START_SECONDS = 1.0  # between two tries to start a process
# All that a slot inherits of the worker's environment, which may contain passwords. With `in_place`, which is for
# development, it inherits everything.
INHERITED = ("PATH", "PYTHONPATH", "PYTHONDONTWRITEBYTECODE", "LANG", "TMPDIR")


@dataclass(slots=True, eq=False)
class _Slot:
    """The worker's handle on one slot's process."""

    connection: Connection
    process: "subprocess.Popen[bytes]"
    place: Path  # the directory below which its tasks write
    claim: socket.socket | None  # keeps its user id reserved; see `claim_user`
    kind: object = None  # the `kind_of` its last task
    link: SlotLink | None = None  # open from a task that shares the slot until one that does not
    sharing: dict[Ticket, Offer] = field(default_factory=dict)  # the tasks that share it now

    def unlink(self) -> None:
        """Close the connection for shared tasks, if there is one."""
        link = self.link
        self.link = None
        if link is not None:
            link.close()

    def close(self) -> None:
        """Close the connections, which ends the process and its tasks. Then free its directory and its user."""
        if self.link is not None:
            self.link.close()
        self.connection.close()
        with suppress(subprocess.TimeoutExpired):
            self.process.wait(END_SECONDS)
        remove_all(self.place)
        if self.claim is not None:
            self.claim.close()


class Slots:
    """All slots of a worker. Each runs one task, or several that share it.

    `on_result` is called on background threads. `functions` lists the functions that the slots have imported, and
    `logs` has the logs of running tasks.
    """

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
        """Start `count` slots, and wait until each has imported the modules.

        Raises ConfigurationError if one cannot.
        """
        self._worker = worker
        self._on_result = on_result
        self._home = Home(worker, directory, Path(), None, tuple(modules), secrets, import_seconds, idle_seconds)
        self._home = replace(self._home, environment=environment or {}, in_place=in_place)
        self._lock = Condition()  # guards the three collections below, and the fields of the slots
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
        """Start a task. There must be a free slot, unless tasks with the same `shared` are running."""
        # Send the offer from the caller's thread. Otherwise an order to end the task could overtake it.
        with self._lock:
            slot = self._running[offer.ticket] = (shared and self._shared.get(shared)) or self._take(offer)
            if shared is not None:
                self._shared[shared] = slot
                slot.sharing[offer.ticket] = offer
                slot.link = slot.link or SlotLink(
                    slot.connection, self.logs, self._shared_ended, partial(self._link_ended, slot)
                )
                slot.link.start(offer)
                return
            slot.unlink()
            with suppress(OSError):  # The slot has died, which `_await_result` will notice.
                slot.connection.send_bytes(encode(offer))
        self._pool.submit(self._await_result, offer, slot)

    def end(self, ticket: Ticket) -> None:
        """Order a task to end. Its result follows within seconds. Nothing happens if it has already ended."""
        with self._lock, suppress(OSError):
            if (slot := self._running.get(ticket)) is None:
                return
            if slot.link is not None:
                slot.link.end(ticket)
            else:
                slot.connection.send_bytes(END)

    def close(self) -> None:
        """End the tasks that still run, and then the slots' processes."""
        for ticket in list(self._running):
            self.end(ticket)
        self._pool.shutdown()
        with self._lock:
            self._lock.wait_for(lambda: not self._shared, END_SECONDS)
            slots = [*self._free, *self._shared.values()]
            for slot in slots:  # Let them all begin to exit before waiting for any.
                slot.unlink()
                slot.connection.close()
        for slot in slots:
            slot.close()

    def _take(self, offer: Offer) -> _Slot:
        """Take a free slot for this task.

        Prefer one that last ran the same kind of task, because its process can be reused. Otherwise take the one that
        has been free for longest.
        """
        kind = kind_of(offer)
        slot = next((slot for slot in reversed(self._free) if slot.kind == kind), self._free[0])
        self._free.remove(slot)
        slot.kind = kind
        return slot

    def _prepare(self) -> tuple[str, ...]:
        """Make all slots import the modules, log their warnings, and return the references of the functions.

        A slot that later replaces a dead one is not prepared: it imports when it gets its first function.
        """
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
        """Start a slot's process with a directory of its own.

        Its tasks get a user of their own if the worker is root, except with `in_place`.
        """
        with ExitStack() as undo:
            user, claim = claim_user() if os.geteuid() == 0 and not self._home.in_place else (None, None)
            if claim is not None:
                undo.enter_context(claim)
            place = Path(tempfile.mkdtemp(prefix="rmqcluster-slot-"))
            undo.callback(remove_all, place)
            place.chmod(0o711)  # A task can enter its own directory below this one, but cannot list the others.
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
        """Wait for the result of a task that has a slot to itself, and free the slot. Replace it if it dies."""
        try:
            result = self.logs.receive_result(slot.connection)
        except (EOFError, OSError):
            slot = self._replace(slot, f"{TASK_ID}={offer.ticket.task}")
            result = self._lost(offer)
        with self._lock:
            del self._running[offer.ticket]
            self._free.append(slot)
        self._on_result(result)

    def _shared_ended(self, result: Result) -> None:
        """Pass on the result of a task in a shared slot, and free the slot if that was its last task."""
        with self._lock:
            slot = self._running.pop(result.ticket)
            del slot.sharing[result.ticket]
            if not slot.sharing:
                self._unshare(slot, slot)
        self._on_result(result)

    def _link_ended(self, slot: _Slot, link: SlotLink) -> None:
        """Handle the end of a shared slot's connection. If tasks were running, fail them and replace the slot."""
        with self._lock:
            if slot.link is not link:
                return
            if not (in_doubt := set(slot.sharing)):
                # The slot is idle. If its process has died, its next task will find that out.
                slot.unlink()
                return
        successor = self._replace(slot)
        with self._lock:
            for ticket in slot.sharing:
                del self._running[ticket]
            self._unshare(slot, successor)
        # Tasks that arrived during the replacement have not begun, so they may run again without using up a try.
        for ticket, offer in slot.sharing.items():
            self._on_result(replace(self._lost(offer), again=ticket not in in_doubt, is_shared_failure=True))

    def _unshare(self, slot: _Slot, free: _Slot) -> None:
        """Forget that `slot` was shared, and add `free` to the free slots: the same slot, or its replacement."""
        self._shared = {shared: other for shared, other in self._shared.items() if other is not slot}
        self._free.append(free)
        self._lock.notify_all()

    def _replace(self, slot: _Slot, *marks: str) -> _Slot:
        """Clean up after a slot whose process has ended, and start a new one, retrying for ever.

        `marks` are entries like NAME=value by which its tasks' processes can be recognised in their environments.
        """
        slot.close()
        # With the slot gone, nobody else would kill its tasks' processes. In /proc, those that a function has
        # forked show the environment of the slot's warm process, so they are found by its TMPDIR.
        for orphan in [orphan for mark in (*marks, f"TMPDIR={slot.place}/") for orphan in marked(mark)]:
            with suppress(ProcessLookupError):
                os.kill(orphan.pid, signal.SIGKILL)
        return Retry(math.inf, START_SECONDS, (OSError, ConfigurationError)).call(self._start)

    def _lost(self, offer: Offer) -> Result:
        """Return the result for a task whose slot has died."""
        error = "the process that ran it has ended"
        return Result(self._worker, offer.ticket, offer.name, error, False, CANNOT_RUN, 0.0, 0.0, 0, "", b"")
