"""A slot while tasks share it: hands them to one child of the warm process, and watches that and each of them.

A task can only be asked to end. If it does not, or the process is over a limit, all of its tasks end with the process.
Which of them was the cause is not known here, so their results say that the failure is shared.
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

SEND_SECONDS = 0.005  # between two tries while the stream is full
MESSAGES_AT_ONCE = 100  # of the worker, between two looks at the process
IDLE_CPU_SECONDS = 1.0  # that what tasks have left behind may use while none runs
IDLE_MEMORY_SHARE = 0.5  # of the limit; a process that has had more ends as soon as no task runs
LAG_SHARE = 0.1  # of its wall time; if the loop has lagged for longer, others may have made a task overdue
PROCESS_LOG = "[what its process printed outside of any task]\n"


def serve_shared(worker: Connection, home: Home, application: Application) -> None:
    """From the worker's `SHARE` until it closes the second connection."""
    application.dismiss()
    with link.accept(worker) as connection, suppress(EOFError, ConnectionError):
        order: Offer | Drop | None = None
        while True:
            order = order or link.receive(connection)
            order = _Process(order, connection, home, application).run() if isinstance(order, Offer) else None


@dataclass(slots=True)
class _Run:
    offer: Offer
    began: float
    cpu_before: float
    ends_at: float  # or the process does
    sender: LogSender
    has_begun: bool = False
    is_over_cpu: bool = False
    why: str = ""  # it was asked to end
    log: bytearray = field(default_factory=bytearray)


class _Process:
    """From its first task until it has ended."""

    def __init__(self, first: Offer, worker: Connection, home: Home, application: Application) -> None:
        self._first, self._worker, self._home, self._application = first, worker, home, application
        self._meter = Meter(application, replace(first.limits, cpu_seconds=math.inf), home.user, time.monotonic())
        self._runs: dict[int, _Run] = {}
        self._tasks_so_far, self._frames, self._unsent = 0, Frames(), bytearray()
        self._masked = home.secret_values()
        self._masker = Masker(self._masked)
        self._idle_since, self._idle_cpu = time.monotonic(), 0.0
        self._why, self._lost_at = "", math.inf  # once it is killed
        self._next: Offer | None = None

    def run(self) -> Offer | None:
        """Returns the task that has come for another process."""
        self._add(self._first)
        if not self._runs:
            return None
        outcome = runs.RunOutcome()
        with ExitStack() as held:
            try:
                self._watch(*self._start(held), outcome)
            except NotAllowed as refusal:
                outcome.error, outcome.again = str(refusal), isinstance(refusal, NotHere)
                self._end_all(outcome, is_refused=True)
            except (RunLost, OSError) as trouble:
                self._application.close()
                outcome.error = (
                    f"this worker has a problem: {trouble}" if isinstance(trouble, OSError) else str(trouble)
                )
            self._end_all(outcome)
        return self._next

    def _start(self, held: ExitStack) -> tuple[Pipes, socket.socket]:
        offer, home, application = self._first, self._home, self._application
        application.prepare(kind_of(offer))
        for run in self._runs.values():  # the imports do not count against its time
            run.ends_at = time.monotonic() + offer.limits.wall_seconds + CLEANUP_SECONDS
        if offer.function not in application.functions:
            raise NotHere(f"this worker has no function {offer.function}")
        here = Path(tempfile.mkdtemp(dir=home.place))
        held.callback(remove, here)
        job = {
            "function": offer.function,
            "directory": str(self._home.working_directory(here)),
            "environment": runs.variables_of(offer, home, here),
            "limits": runs.kernel_limits(offer.limits, home, spare_seconds=None),
            "wall_seconds": offer.limits.wall_seconds,
        }
        pipes = held.enter_context(Pipes(None, as_json(job, "a task") + b"\n", PAYLOAD_BYTES_MAX))
        home.give(here, pipes)
        held.callback(application.end_child)
        ours, theirs = socket.socketpair()
        held.enter_context(ours).setblocking(False)
        with theirs:
            application.begin(pipes, theirs.fileno())
        return pipes, ours

    def _watch(self, pipes: Pipes, stream: socket.socket, outcome: runs.RunOutcome) -> None:
        """Until the process has ended, or has no task and is of no more use."""
        woken, is_open = [self._worker.fileno(), stream.fileno()], True
        while self._runs or self._is_of_use():
            if stream.fileno() in woken and is_open:
                pipes.wake_on(stream.fileno())
            if self._worker.fileno() in woken and self._next is None:
                pipes.wake_on(self._worker.fileno())
            self._send(stream)
            seconds = SEND_SECONDS if self._unsent else self._meter.look_at - time.monotonic()
            woken = pipes.turn(max(0.0, seconds))
            ending = self._application.ending()  # first: the stream then has all that the process has said
            is_open = self._read(stream, has_ended=ending is not None)
            if ending is not None:
                pipes.drain()
                outcome.error = self._why or runs.in_words(ending.code) or "exit code 0"
                outcome.code, outcome.log = ending.code, pipes.stderr.decode("utf-8", "replace")
                return
            if self._worker.fileno() in woken:
                self._obey()
            if (now := time.monotonic()) >= self._meter.look_at:
                self._look(now)

    def _is_of_use(self) -> bool:
        return not (
            self._next
            or self._why
            or time.monotonic() - self._idle_since > self._home.idle_seconds
            or self._meter.cpu_seconds - self._idle_cpu > IDLE_CPU_SECONDS
            or self._meter.memory_bytes > self._first.limits.memory_bytes * IDLE_MEMORY_SHARE
        )

    def _obey(self) -> None:
        """The worker sends a task of another kind only after the last result."""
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
        now, number = time.monotonic(), self._tasks_so_far
        self._tasks_so_far += 1
        ends_at, sender = now + offer.limits.wall_seconds + CLEANUP_SECONDS, LogSender(self._worker, offer.ticket, now)
        self._runs[number] = _Run(offer, now, self._meter.cpu_seconds, ends_at, sender)
        try:
            secrets = {variable_of(name): read_secret(self._home.secrets, name) for name in offer.secrets}
        except (NotAllowed, OSError) as refusal:
            self._report(number, runs.RunOutcome(str(refusal), isinstance(refusal, NotHere | OSError)))
            return
        if new := [value for value in secrets.values() if value not in self._masked]:
            self._masked = [*self._masked, *new]
            self._masker = Masker(self._masked)
        task = offer.ticket.task, offer.ticket.attempt, offer.key, offer.name, offer.failures + 1
        job = as_json({"task": task, "secrets": secrets, "masked": self._masked}, "a task")
        self._unsent += frame(START, number, job + b"\n" + offer.payload)

    def _cancel(self, number: int, why: str) -> None:
        if not (run := self._runs[number]).why:
            run.why, run.ends_at = why, min(run.ends_at, time.monotonic() + CLEANUP_SECONDS)
            self._unsent += frame(CANCEL, number)

    def _send(self, stream: socket.socket) -> None:
        try:
            if self._unsent:
                del self._unsent[: stream.send(self._unsent)]
        except BlockingIOError:
            pass
        except ConnectionError:  # it has ended, which the warm process reports
            self._unsent.clear()

    def _read(self, stream: socket.socket, *, has_ended: bool) -> bool:
        """Could more come? The process is not trusted to keep to its frames."""
        try:
            while data := stream.recv(CHUNK_BYTES):
                for kind, number, body in self._frames.feed(data):
                    if number in self._runs:
                        self._hear(kind, number, body)
                if not has_ended:
                    return True
        except BlockingIOError:
            return True
        except (ValueError, struct.error):
            self._kill("it wrote into its connection to the worker")
        except ConnectionResetError:
            pass
        return False

    def _hear(self, kind: bytes, number: int, body: bytes) -> None:
        run = self._runs[number]
        if kind == BEGUN and not run.has_begun:
            run.has_begun, run.began = True, time.monotonic()
            run.ends_at = run.ends_at if run.why else run.began + run.offer.limits.wall_seconds + CLEANUP_SECONDS
        elif kind == PRINTED:
            run.log += body
            del run.log[:-CHUNK_BYTES]
        elif kind == ENDED:
            code, is_overdue, lag_seconds = ENDING.unpack_from(body)
            why = overdue(run.offer.limits.wall_seconds) if is_overdue else run.why if code else ""
            outcome = runs.RunOutcome(why or runs.in_words(code), code == TRY_AGAIN and not why, code)
            outcome.output, outcome.was_cut_short = body[ENDING.size :][:PAYLOAD_BYTES_MAX], bool(why)
            outcome.log = run.log.decode("utf-8", "replace")
            was_held_up = is_overdue and lag_seconds > LAG_SHARE * run.offer.limits.wall_seconds
            outcome.is_shared_failure = bool(why) and (was_held_up or run.is_over_cpu) and self._has_had_others()
            runs.read_exception(outcome, self._masker)
            self._report(number, outcome)

    def _has_had_others(self) -> bool:
        """Those that have ended count, too: they may have left memory, threads or asyncio tasks behind."""
        return self._tasks_so_far > 1

    def _look(self, now: float) -> None:
        limits, why = self._first.limits, self._meter.look(now)
        for number, run in self._runs.items():
            run.sender.send_if_due(partial(bytes, run.log), self._masker, now)
            if self._meter.cpu_seconds - run.cpu_before > limits.cpu_seconds:
                run.is_over_cpu = True
                self._cancel(number, f"its process used more than {limits.cpu_seconds:g} s of processor time")
            if now >= run.ends_at and not why:
                run.why = run.why or (overdue(limits.wall_seconds) if run.has_begun else "")
                why = f"task {run.offer.ticket.task} did not end in time; is the event loop blocked?"
        if now >= self._lost_at:
            raise RunLost(f"{self._why}, and did not end within {LOST_SECONDS:g} s")
        if why or self._why:
            self._kill(why)

    def _kill(self, why: str) -> None:
        if not self._why:
            self._why, self._lost_at = why, time.monotonic() + LOST_SECONDS
        signal_below(os.getpid(), SIGKILL, self._meter.spared())

    def _end_all(self, process: runs.RunOutcome, *, is_refused: bool = False) -> None:
        """Those that have not begun lose no try."""
        begun = sum(run.has_begun for run in self._runs.values())
        shared = f"{f'the process of {begun} tasks' if begun > 1 else 'its process'} has ended: {process.error}"
        is_shared = self._has_had_others() and not is_refused
        for number, run in list(self._runs.items()):
            log = run.log.decode("utf-8", "replace") + (f"{PROCESS_LOG}{process.log}" if process.log else "")
            error, again = (process.error, process.again) if is_refused else (run.why or shared, not run.has_begun)
            self._report(number, runs.RunOutcome(error, again, process.code, log, is_shared_failure=is_shared))

    def _report(self, number: int, outcome: runs.RunOutcome) -> None:
        run, now = self._runs.pop(number), time.monotonic()
        self._idle_since, self._idle_cpu = now, self._meter.cpu_seconds
        used = now - run.began, self._meter.cpu_seconds - run.cpu_before, self._meter.memory_bytes
        with suppress(ConnectionError):  # the next read says that the worker has gone
            self._worker.send_bytes(encode(outcome.result(self._home.worker, run.offer, self._masker, *used)))
