"""What a slot's process does while async tasks share the slot.

It hands all tasks to one process (`shared_call.py`), a child of the warm process that has imported the application. It
watches the limits of that process, and the deadline of each task.

A single task can only be asked to end. If it does not, or if the process exceeds a limit, the process is killed with
all of its tasks. If it has had more than one task, the cause is not known here. Their results then say that the
failure is *shared*, and the scheduler runs them in smaller groups if their definition allows retries.
"""

import math
import os
import socket
import struct
import tempfile
import time
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field, replace
from functools import partial
from multiprocessing.connection import Connection
from pathlib import Path
from signal import SIGKILL

from rmqcluster.base.process.descendants import signal_below
from rmqcluster.base.process.pipes import Pipes
from rmqcluster.tasks.protocol.functions import as_json, variable_of
from rmqcluster.tasks.protocol.lifecycle import overdue
from rmqcluster.tasks.protocol.messages import PAYLOAD_BYTES_MAX, Drop, Offer, encode
from rmqcluster.tasks.worker import link, runs
from rmqcluster.tasks.worker.application import Application
from rmqcluster.tasks.worker.call import TRY_AGAIN
from rmqcluster.tasks.worker.disk import remove
from rmqcluster.tasks.worker.frames import BEGUN, CANCEL, CHUNK_BYTES, ENDED, ENDING, PRINTED, START, Frames, frame
from rmqcluster.tasks.worker.home import Home
from rmqcluster.tasks.worker.live_logs import LogSender
from rmqcluster.tasks.worker.masking import Masker
from rmqcluster.tasks.worker.refusals import NotAllowed, NotHere
from rmqcluster.tasks.worker.seats import kind_of
from rmqcluster.tasks.worker.secret_files import read_secret
from rmqcluster.tasks.worker.watch import CLEANUP_SECONDS, LOST_SECONDS, ORDERED, Meter, RunLost

SEND_SECONDS = 0.005  # between two tries to send, while the stream is full
MESSAGES_AT_ONCE = 100  # how many of the worker's messages are read between two checks of the process
IDLE_CPU_SECONDS = 1.0  # the processor time that the process may use while no task runs
IDLE_MEMORY_SHARE = 0.5  # A process whose peak was above this share of the memory limit ends as soon as no task runs.
# If the event loop has lagged for more than this share of a task's wall time, other tasks may have made it
# overdue.
LAG_SHARE = 0.1
PROCESS_LOG = "[what its process printed outside of any task]\n"


def serve_shared(worker: Connection, home: Home, application: Application) -> None:
    """Run shared tasks, from the worker's `SHARE` order until it closes the second connection (`link.py`)."""
    application.dismiss()
    with link.accept(worker) as connection, suppress(EOFError, ConnectionError):
        order: Offer | Drop | None = None
        while True:
            order = order or link.receive(connection)
            order = _Process(order, connection, home, application).run() if isinstance(order, Offer) else None


@dataclass(slots=True)
class _Run:
    """One task in the shared process."""

    offer: Offer
    began: float
    cpu_before: float  # the process's processor time when the task was added
    ends_at: float  # If the task has not ended by then, the process is killed.
    sender: LogSender
    has_begun: bool = False
    is_over_cpu: bool = False
    why: str = ""  # the reason, once it was asked to end
    log: bytearray = field(default_factory=bytearray)


class _Process:
    """The slot's side of one shared process, from its first task until it has ended."""

    def __init__(self, first: Offer, worker: Connection, home: Home, application: Application) -> None:
        self._first = first
        self._worker = worker
        self._home = home
        self._application = application
        self._meter = Meter(application, replace(first.limits, cpu_seconds=math.inf), home.user, time.monotonic())
        self._runs: dict[int, _Run] = {}  # by the task's number in the frames
        self._tasks_so_far = 0
        self._frames = Frames()
        self._unsent = bytearray()  # frames that the stream has not taken yet
        self._masked = home.secret_values()
        self._masker = Masker(self._masked)
        self._idle_since = time.monotonic()
        self._idle_cpu = 0.0  # the process's processor time when the last task ended
        self._kill_reason = ""  # set once the process is being killed
        self._lost_at = math.inf  # when to give up waiting for its death
        self._next: Offer | None = None  # a task that needs a new process

    def run(self) -> Offer | None:
        """Start the process and run tasks in it until it ends. Return the task that needs the next process, if any."""
        self._add(self._first)
        if not self._runs:
            return None
        outcome = runs.RunOutcome()
        with ExitStack() as cleanup:
            try:
                self._watch(*self._start(cleanup), outcome)
            except NotAllowed as refusal:
                outcome.error = str(refusal)
                outcome.again = isinstance(refusal, NotHere)
                self._end_all(outcome, is_refused=True)
            except (RunLost, OSError) as error:
                self._application.close()
                outcome.error = f"this worker has a problem: {error}" if isinstance(error, OSError) else str(error)
            self._end_all(outcome)
        return self._next

    def _start(self, cleanup: ExitStack) -> tuple[Pipes, socket.socket]:
        """Have the process forked, and return its pipes and the stream for frames. `cleanup` ends it again."""
        offer = self._first
        home = self._home
        application = self._application
        application.prepare(kind_of(offer))
        for run in self._runs.values():  # The time for the imports does not count against a task.
            run.ends_at = time.monotonic() + offer.limits.wall_seconds + CLEANUP_SECONDS
        if offer.function not in application.functions:
            raise NotHere(f"this worker has no function {offer.function}")
        directory = Path(tempfile.mkdtemp(dir=home.place))
        cleanup.callback(remove, directory)
        job = {
            "function": offer.function,
            "directory": str(self._home.working_directory(directory)),
            "environment": runs.variables_of(offer, home, directory),
            "limits": runs.kernel_limits(offer.limits, home, spare_seconds=None),
            "wall_seconds": offer.limits.wall_seconds,
        }
        pipes = cleanup.enter_context(Pipes(None, as_json(job, "a task") + b"\n", PAYLOAD_BYTES_MAX))
        home.give(directory, pipes)
        cleanup.callback(application.end_child)
        ours, theirs = socket.socketpair()
        cleanup.enter_context(ours).setblocking(False)
        with theirs:
            application.begin(pipes, theirs.fileno())
        return pipes, ours

    def _watch(self, pipes: Pipes, stream: socket.socket, outcome: runs.RunOutcome) -> None:
        """Relay orders and results and enforce the limits, until the process has ended or is idle and not worth
        keeping.

        If it has ended, `outcome` says how.
        """
        woken = [self._worker.fileno(), stream.fileno()]
        is_open = True
        while self._runs or self._is_of_use():
            if stream.fileno() in woken and is_open:
                pipes.wake_on(stream.fileno())
            if self._worker.fileno() in woken and self._next is None:
                pipes.wake_on(self._worker.fileno())
            self._send(stream)
            seconds = SEND_SECONDS if self._unsent else self._meter.look_at - time.monotonic()
            woken = pipes.turn(max(0.0, seconds))
            # Check this first: if the process has ended, the stream then holds all that it has sent.
            ending = self._application.ending()
            is_open = self._read(stream, has_ended=ending is not None)
            if ending is not None:
                pipes.drain()
                outcome.error = self._kill_reason or runs.in_words(ending.code) or "exit code 0"
                outcome.code = ending.code
                outcome.log = pipes.stderr.decode("utf-8", "replace")
                return
            if self._worker.fileno() in woken:
                self._obey()
            if (now := time.monotonic()) >= self._meter.look_at:
                self._look(now)

    def _is_of_use(self) -> bool:
        """Tell whether the process is worth keeping for more tasks while it has none."""
        return not (
            self._next
            or self._kill_reason
            or time.monotonic() - self._idle_since > self._home.idle_seconds
            or self._meter.cpu_seconds - self._idle_cpu > IDLE_CPU_SECONDS
            or self._meter.memory_bytes > self._first.limits.memory_bytes * IDLE_MEMORY_SHARE
        )

    def _obey(self) -> None:
        """Handle the worker's waiting orders: cancel a task, add one, or keep one for the next process.

        The worker sends a task of another kind only after it has received the last result.
        """
        for _ in range(MESSAGES_AT_ONCE):
            order = link.receive(self._worker)
            if isinstance(order, Drop):
                for number in [number for number, run in self._runs.items() if run.offer.ticket == order.ticket]:
                    self._cancel(number, ORDERED)
            elif self._runs or (kind_of(order) == kind_of(self._first) and self._is_of_use()):
                self._add(order)
            else:
                self._next = order
            if self._next or not self._worker.poll():
                return

    def _add(self, offer: Offer) -> None:
        """Read the task's secrets, and queue the frame that starts it. If a secret cannot be read, report that
        instead.
        """
        now = time.monotonic()
        number = self._tasks_so_far
        self._tasks_so_far += 1
        ends_at = now + offer.limits.wall_seconds + CLEANUP_SECONDS
        sender = LogSender(self._worker, offer.ticket, now)
        self._runs[number] = _Run(offer, now, self._meter.cpu_seconds, ends_at, sender)
        try:
            secrets = {variable_of(name): read_secret(self._home.secrets, name) for name in offer.secrets}
        except (NotAllowed, OSError) as refusal:
            self._report(number, runs.RunOutcome(str(refusal), isinstance(refusal, NotHere | OSError)))
            return
        if new_secrets := [value for value in secrets.values() if value not in self._masked]:
            self._masked = [*self._masked, *new_secrets]
            self._masker = Masker(self._masked)
        task = offer.ticket.task, offer.ticket.attempt, offer.key, offer.name, offer.failures + 1
        job = as_json({"task": task, "secrets": secrets, "masked": self._masked}, "a task")
        self._unsent += frame(START, number, job + b"\n" + offer.payload)

    def _cancel(self, number: int, reason: str) -> None:
        """Ask the process to cancel a task, unless it has been asked already. The task gets `CLEANUP_SECONDS` to
        end.
        """
        if not (run := self._runs[number]).why:
            run.why = reason
            run.ends_at = min(run.ends_at, time.monotonic() + CLEANUP_SECONDS)
            self._unsent += frame(CANCEL, number)

    def _send(self, stream: socket.socket) -> None:
        """Send as much of the queued frames as the stream takes without blocking."""
        try:
            if self._unsent:
                del self._unsent[: stream.send(self._unsent)]
        except BlockingIOError:
            pass
        except ConnectionError:  # The process has ended, which the warm process will report.
            self._unsent.clear()

    def _read(self, stream: socket.socket, *, has_ended: bool) -> bool:
        """Handle the frames that the process has sent, and tell whether more could come.

        If it has ended, read all that is left. A task could write anything into the stream, so the process is killed if
        the bytes are not valid frames.
        """
        try:
            while data := stream.recv(CHUNK_BYTES):
                for kind, number, body in self._frames.feed(data):
                    if number in self._runs:
                        self._handle_frame(kind, number, body)
                if not has_ended:
                    return True
        except BlockingIOError:
            return True
        except (ValueError, struct.error):
            self._kill("it wrote into its connection to the worker")
        except ConnectionResetError:
            pass
        return False

    def _handle_frame(self, kind: bytes, number: int, body: bytes) -> None:
        """Handle a frame which says that a task has begun, has printed something, or has ended."""
        run = self._runs[number]
        if kind == BEGUN and not run.has_begun:
            run.has_begun = True
            run.began = time.monotonic()
            run.ends_at = run.ends_at if run.why else run.began + run.offer.limits.wall_seconds + CLEANUP_SECONDS
        elif kind == PRINTED:
            run.log += body
            del run.log[:-CHUNK_BYTES]
        elif kind == ENDED:
            code, is_overdue, lag_seconds = ENDING.unpack_from(body)
            if is_overdue:
                reason = overdue(run.offer.limits.wall_seconds)
            elif code:
                reason = run.why
            else:  # A success counts, even if the task was asked to end.
                reason = ""
            outcome = runs.RunOutcome(reason or runs.in_words(code), code == TRY_AGAIN and not reason, code)
            outcome.output = body[ENDING.size :][:PAYLOAD_BYTES_MAX]
            outcome.was_cut_short = bool(reason)
            outcome.log = run.log.decode("utf-8", "replace")
            was_held_up = is_overdue and lag_seconds > LAG_SHARE * run.offer.limits.wall_seconds
            outcome.is_shared_failure = bool(reason) and (was_held_up or run.is_over_cpu) and self._has_had_others()
            runs.read_exception(outcome, self._masker)
            self._report(number, outcome)

    def _has_had_others(self) -> bool:
        """Tell whether the process has had more than one task.

        Those that have ended count too, because they may have left memory, threads or asyncio tasks behind.
        """
        return self._tasks_so_far > 1

    def _look(self, now: float) -> None:
        """Measure the process, send the logs that are due, and enforce the limits.

        Processor time cannot be measured for one task, so a task is cancelled once the whole process has used more than
        the limit since that task was added. The process is killed if it exceeds the limit on memory or processes, or if
        a task has not ended by its `ends_at`. Raises RunLost if the killed process does not end.
        """
        limits = self._first.limits
        reason = self._meter.look(now)
        for number, run in self._runs.items():
            run.sender.send_if_due(partial(bytes, run.log), self._masker, now)
            if self._meter.cpu_seconds - run.cpu_before > limits.cpu_seconds:
                run.is_over_cpu = True
                self._cancel(number, f"its process used more than {limits.cpu_seconds:g} s of processor time")
            if now >= run.ends_at and not reason:
                run.why = run.why or (overdue(limits.wall_seconds) if run.has_begun else "")
                reason = f"task {run.offer.ticket.task} did not end in time; is the event loop blocked?"
        if now >= self._lost_at:
            raise RunLost(f"{self._kill_reason}, and did not end within {LOST_SECONDS:g} s")
        if reason or self._kill_reason:
            self._kill(reason)

    def _kill(self, reason: str) -> None:
        """Kill the process with all that it has started, and remember the first reason for that."""
        if not self._kill_reason:
            self._kill_reason = reason
            self._lost_at = time.monotonic() + LOST_SECONDS
        signal_below(os.getpid(), SIGKILL, self._meter.spared())

    def _end_all(self, process: runs.RunOutcome, *, is_refused: bool = False) -> None:
        """Report all remaining tasks as failed with the outcome of their process.

        Tasks that have not begun use up no try. With `is_refused`, no process was started, and each task gets the
        refusal itself.
        """
        begun_count = sum(run.has_begun for run in self._runs.values())
        subject = f"the process of {begun_count} tasks" if begun_count > 1 else "its process"
        common_error = f"{subject} has ended: {process.error}"
        is_shared = self._has_had_others() and not is_refused
        for number, run in list(self._runs.items()):
            log = run.log.decode("utf-8", "replace") + (f"{PROCESS_LOG}{process.log}" if process.log else "")
            if is_refused:
                error = process.error
                again = process.again
            else:
                error = run.why or common_error
                again = not run.has_begun
            self._report(number, runs.RunOutcome(error, again, process.code, log, is_shared_failure=is_shared))

    def _report(self, number: int, outcome: runs.RunOutcome) -> None:
        """Send a task's result to the worker, and forget the task."""
        run = self._runs.pop(number)
        now = time.monotonic()
        self._idle_since = now
        self._idle_cpu = self._meter.cpu_seconds
        usage = now - run.began, self._meter.cpu_seconds - run.cpu_before, self._meter.memory_bytes
        with suppress(ConnectionError):  # The next read will notice that the worker has gone.
            self._worker.send_bytes(encode(outcome.result(self._home.worker, run.offer, self._masker, *usage)))
