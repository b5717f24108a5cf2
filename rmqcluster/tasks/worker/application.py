"""The application's functions, seen from a slot: starts the warm process, and hands tasks to its child."""

import math
import os
import select
import signal
import socket
import sys
import sysconfig
import tempfile
import time
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from pathlib import Path

import rmqcluster
from rmqcluster.base.process.descendants import end_below, usage_below
from rmqcluster.base.process.launch import Program
from rmqcluster.base.process.memory import resident
from rmqcluster.base.process.pipes import Pipes
from rmqcluster.base.strict_json import parse_json
from rmqcluster.errors import CommandFailed
from rmqcluster.tasks.protocol.messages import LIST_MAX, PAYLOAD_BYTES_MAX, TEXT_MAX, is_text
from rmqcluster.tasks.worker.call import EXIT_NOTICE, HIDE, RUN
from rmqcluster.tasks.worker.disk import remove
from rmqcluster.tasks.worker.home import Home, python_argv
from rmqcluster.tasks.worker.leftovers import FIGURES
from rmqcluster.tasks.worker.masking import Masker, shortened
from rmqcluster.tasks.worker.orderly_end import END_SECONDS
from rmqcluster.tasks.worker.refusals import NotHere
from rmqcluster.tasks.worker.users import unreadable
from rmqcluster.tasks.worker.warm import FORK, INTERRUPT, KILL, PARK, PARKED, REPORT, RESUME
from rmqcluster.tasks.worker.watch import ORDERED, Ending, RunLost

PYTHON_VARIABLES = ("PYTHONPATH", "PYTHONDONTWRITEBYTECODE")
LATE_SECONDS = 5.0  # the warm process ends a slow import itself, to show where it hangs
TURN_SECONDS = 0.25
KILL_SECONDS = 5.0  # for a child to end; then the warm process goes, too
IDLE_CPU_SECONDS = 0.05
SHOWN_CHARACTERS = 8000
PARKED_MAX = 3


@dataclass(slots=True)
class _Child:
    channel: socket.socket
    kind: object  # of the tasks that it may see
    inherited_bytes: int
    spent_seconds: float = 0.0
    spent_faults: int = 0
    used_at: float = 0.0
    pid: int = 0  # known once it has been parked
    rollup: int | None = None  # while it is parked
    code: int | None = None  # once it has said that it ends
    killed_at: float = math.inf

    def drop_rollup(self) -> None:
        if self.rollup is not None:
            os.close(self.rollup)
        self.rollup = None

    def close(self) -> None:
        self.drop_rollup()
        self.channel.close()


class Application:
    """While a function runs, this is also its `watch.Running` and `watch.FunctionRun`."""

    def __init__(self, home: Home, orders: int) -> None:
        self._home, self._orders = home, orders
        self._socket: socket.socket | None = None
        self._held = ExitStack()
        self.functions: Sequence[str] = ()
        self.sockets: Sequence[str] = ()
        self.threads = self.warm = self.since = 0
        self.rollup: int | None = None
        self._child: _Child | None = None  # the one in use
        self._parked: list[_Child] = []  # the longest first
        self._kind: object = None
        self._secrets: Mapping[str, str] | None = None  # which all children have

    @property
    def has_child(self) -> bool:
        return self._child is not None

    @property
    def has_children(self) -> bool:
        return self._child is not None or bool(self._parked)

    @property
    def spent_seconds(self) -> float:
        return self._child.spent_seconds if self._child else 0.0

    @property
    def has_returned(self) -> bool:
        return self._child is not None and self._child.code is not None

    def parked(self) -> Mapping[int, int | None]:
        """Without those that have ended, whose ids may be used again."""
        return {one.pid: one.rollup for one in self._parked if _waiting(one.channel, socket.MSG_PEEK) is None}

    def interrupt(self) -> None:
        self._order(INTERRUPT)

    def prepare(self, kind: object = None, secrets: Mapping[str, str] | None = None) -> None:
        """Have a warm process, also if the last one has ended, and no child of another kind in use. Raises NotHere.

        Children of other kinds are parked if they have the same secrets, and otherwise ended.
        """
        self._notice_loss()
        if secrets != self._secrets or (secrets is None and kind != self._kind):
            self.dismiss()
        if self._child is None or self._child.kind != kind:
            self._park()
            if len(self._parked) > PARKED_MAX and all(child.kind != kind for child in self._parked):
                self._end_parked(self._parked[0])
            if same := [child for child in self._parked if child.kind == kind]:
                self._resume(same[0])
        self._kind, self._secrets = kind, secrets
        if self.warm or not self._home.modules:
            return
        try:
            self._start()
        except (NotHere, CommandFailed) as error:
            self.close()
            raise NotHere(f"{', '.join(self._home.modules)} cannot be imported: {error}{self._advice()}") from None
        except OSError:
            self.close()
            raise

    def begin(self, pipes: Pipes, *shared: int) -> None:
        """The child's ends stay open here, too: their closing would wake this process for nothing.

        `shared`: a stream from which a new child takes many tasks at a time.
        """
        assert self._socket is not None, "prepared"
        if self._child is None:
            ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
            self._child = _Child(ours, self._kind, resident(self.warm).used_bytes)
            with theirs:
                socket.send_fds(self._socket, [FORK], [theirs.fileno()])
        pipes.feed()
        pipes.wake_on(self._socket.fileno())
        pipes.wake_on(self._child.channel.fileno())
        with suppress(ConnectionError):  # the child has ended, which the warm process reports
            socket.send_fds(self._child.channel, [RUN], [*pipes.child_ends, *shared])

    def ending(self) -> Ending | None:
        """Raises NotHere if it has not begun, and RunLost."""
        child, now = self._child, time.monotonic()
        assert child is not None, "begun"
        said = _waiting(child.channel) or b""
        if len(said) == FIGURES.size and child.code is None:
            microseconds, peak, faults, held = FIGURES.unpack(said)
            ending = _of_this_run(child, 0, microseconds / 1e6, peak, faults)
            child.spent_seconds, child.spent_faults, child.used_at = microseconds / 1e6, faults - held, now
            return ending
        if len(said) == EXIT_NOTICE.size and child.code is None:
            child.code, child.killed_at = EXIT_NOTICE.unpack(said)[0], now + END_SECONDS
        if now >= child.killed_at + KILL_SECONDS:
            raise RunLost("its process did not end after the function had")
        if now >= child.killed_at:
            self._order(KILL)
        return self._reported()

    def is_at_rest(self) -> bool:
        """Between two tasks no limit is watched, so the child's word that it has left nothing is checked."""
        usage = usage_below(os.getpid(), {self.warm, *self.parked()})
        return usage.processes == 1 and usage.cpu_seconds < self.spent_seconds + IDLE_CPU_SECONDS

    def dismiss(self, idle_seconds: float = 0.0) -> None:
        """Between two tasks: end the children that have had no task for so long."""
        self._notice_loss()
        used_at = time.monotonic() - idle_seconds
        if self._child is not None and self._child.used_at <= used_at:
            self.end_child()
        while self._parked and self._parked[0].used_at <= used_at:
            self._end_parked(self._parked[0])

    def end_child(self, seconds: float = END_SECONDS) -> None:
        """Between two tasks: the one in use has so long to end in order."""
        if self._child is not None:
            self._child.channel.shutdown(socket.SHUT_WR)
            self._await_report(seconds)
        if self._child is not None:
            self._order(KILL)
            self._await_report(KILL_SECONDS)
        if self._child is not None:
            self.close()

    def close(self) -> None:
        """End all that is below this process."""
        end_below(os.getpid())
        for child in filter(None, (self._child, *self._parked)):
            child.close()
        self._held.close()
        self._socket, self.rollup, self.warm, self._child, self._parked = None, None, 0, None, []

    def _notice_loss(self) -> None:
        if self._socket is not None and _waiting(self._socket, socket.MSG_PEEK) == b"":
            self.close()

    def _park(self) -> None:
        """The child in use hides its memory from the next task, and is stopped. If that fails, it is ended."""
        if (child := self._child) is None:
            return
        with suppress(OSError):
            child.channel.send(HIDE)
            if select.select([child.channel], [], [], KILL_SECONDS)[0]:
                said, rollups, _, _ = socket.recv_fds(child.channel, 1, 1)
                child.rollup = rollups[0] if rollups else None
                if said == HIDE:
                    self._order(PARK)
                    self._await_report(KILL_SECONDS)
                    if self._child is not None:  # a late report would be taken for the next child's
                        self.close()
        self.end_child(0.0)

    def _resume(self, child: _Child) -> None:
        self._parked.remove(child)
        child.drop_rollup()
        self._child, self.since = child, child.pid
        self._order(RESUME + b"%d" % child.pid)

    def _end_parked(self, child: _Child) -> None:
        self._park()
        if child in self._parked:
            self._resume(child)
            self.end_child()

    def _order(self, order: bytes) -> None:
        assert self._socket is not None, "prepared"
        with suppress(OSError):  # it has ended, which its report says
            self._socket.send(order)
            os.kill(self.warm, signal.SIGCONT)  # a task may have stopped it

    def _await_report(self, seconds: float) -> None:
        assert self._socket is not None, "prepared"
        try:
            os.kill(self.warm, signal.SIGCONT)
            select.select([self._socket], [], [], seconds)
            self._reported()
        except (OSError, NotHere, RunLost):
            self.close()

    def _reported(self) -> Ending | None:
        """How the child has ended, once the warm process says so; or that it is parked."""
        child, ending = self._child, None
        assert self._socket is not None, "prepared"
        assert child is not None, "in use"
        if (report := _waiting(self._socket)) is None:
            return None
        if len(report) != REPORT.size:
            raise RunLost("the process that it was forked from has ended")
        trouble, is_fit, child.pid, status, cpu_seconds, peak, faults = REPORT.unpack(report)
        self._child = None
        if status == PARKED:
            self._parked.append(child)
        else:
            if child.code is None and len(said := _waiting(child.channel) or b"") == EXIT_NOTICE.size:
                [child.code] = EXIT_NOTICE.unpack(said)
            child.close()
            code = os.waitstatus_to_exitcode(status) if child.code is None else child.code
            ending = _of_this_run(child, code, cpu_seconds, peak, faults)
        if trouble:
            raise NotHere(f"this worker cannot start a process: {os.strerror(trouble)}")
        self.since = child.pid
        if not is_fit:
            self.close()
        return ending

    def _start(self) -> None:
        home = self._home
        here = Path(tempfile.mkdtemp(dir=home.place))
        self._held.callback(remove, here)
        ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
        self._held.enter_context(ours).setblocking(False)
        argv = python_argv(
            "rmqcluster.tasks.worker.warm", str(theirs.fileno()), str(home.import_seconds), *home.modules
        )
        inherited = {name: os.environ[name] for name in PYTHON_VARIABLES if name in os.environ}
        program = Program(argv, home.variables(here) | inherited, None, home.user, [theirs.fileno()])
        with theirs, Pipes(None, b"", PAYLOAD_BYTES_MAX) as pipes:
            home.give(here, pipes)
            self.warm = self.since = home.launch(program, pipes)
            theirs.close()
            self._await_import(ours, pipes)
            told = parse_json(pipes.stdout)
        self._socket, self.functions, self.threads = ours, _checked(told), told["threads"]
        self.sockets = told["sockets"]

    def _await_import(self, ours: socket.socket, pipes: Pipes) -> None:
        seconds, woken = self._home.import_seconds, list[int]()
        ends_at = time.monotonic() + seconds
        pipes.wake_on(ours.fileno())
        pipes.wake_on(self._orders)
        while ours.fileno() not in woken and time.monotonic() < ends_at + LATE_SECONDS:
            if self._orders in (woken := pipes.turn(TURN_SECONDS)):
                raise NotHere(ORDERED)
            if os.waitid(os.P_PID, self.warm, os.WEXITED | os.WNOHANG | os.WNOWAIT):
                break
        pipes.drain()
        with suppress(BlockingIOError):
            ready, rollups, _, _ = socket.recv_fds(ours, 16, 1)
            for self.rollup in rollups:
                self._held.callback(os.close, self.rollup)
            if ready:
                return
        said = Masker(self._home.secret_values()).clean(pipes.stderr.decode("utf-8", "replace"))
        said = shortened(said.strip(), SHOWN_CHARACTERS)
        if time.monotonic() >= ends_at:
            raise NotHere(f"it took longer than {seconds:g} s; move what waits into a function\n{said}")
        raise NotHere(f"\n{said}" if said else "Python has ended without a word; has it run out of memory?")

    def _advice(self) -> str:
        user = self._home.user
        if user is None:
            return ""
        python = [sys.executable, sysconfig.get_path("stdlib"), *rmqcluster.__path__]
        places = [Path(one).absolute() for one in (*python, ".", *sys.path)]
        parts = [module.split(".") for module in self._home.modules]
        below = [Path(*one[: depth + 1]) for one in parts for depth in range(len(one))]
        files = [place / f"{one}{suffix}" for place in places for one in below for suffix in ("", ".py")]
        closed = unreadable([*places, *files], user)
        shown = [str(one) for one in closed if not any(parent in closed for parent in one.parents)]
        if not shown:
            return f"\nThe modules are imported as the slot's user ({user}), and without the worker's environment."
        return (
            f"\nA worker that is root runs tasks as another user ({user}), who cannot read {', '.join(shown)}. "
            "Allow everybody to read that and to enter the directories above it, move it to a place like /opt, "
            "or start the worker as an ordinary user."
        )


def _of_this_run(child: _Child, code: int, cpu_seconds: float, peak: int, faults: int) -> Ending:
    """The kernel counts for the process. What that still holds of earlier runs is this run's memory, too."""
    peak_bytes = peak * 1024 - child.inherited_bytes
    return Ending(code, cpu_seconds - child.spent_seconds, peak_bytes, faults - child.spent_faults)


def _waiting(source: socket.socket, flags: int = 0) -> bytes | None:
    """Its next message; None if there is none yet, and empty if there will be none."""
    try:
        return source.recv(REPORT.size, flags | socket.MSG_DONTWAIT)
    except BlockingIOError:
        return None
    except ConnectionError:
        return b""


def _checked(told: Mapping[str, Sequence[str]]) -> Sequence[str]:
    """A scheduler would refuse the worker's reports otherwise."""
    if len(told["functions"]) > LIST_MAX or not all(is_text(one, TEXT_MAX) for one in told["functions"]):
        raise NotHere(f"a worker takes up to {LIST_MAX} functions, with names of up to {TEXT_MAX} bytes")
    return told["functions"]
