"""The application's functions, seen from a slot: starts the warm process, and hands tasks to its child."""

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
from pathlib import Path

import rmqcluster
from rmqcluster.errors import CommandFailed
from rmqcluster.process.descendants import end_below, usage_below
from rmqcluster.process.launch import Program
from rmqcluster.process.memory import resident
from rmqcluster.process.pipes import Pipes
from rmqcluster.protocol.messages import LIST_MAX, PAYLOAD_BYTES_MAX, TEXT_MAX, is_text
from rmqcluster.strict_json import parse_json
from rmqcluster.worker.disk import remove
from rmqcluster.worker.home import Home, python_argv
from rmqcluster.worker.leftovers import FIGURES
from rmqcluster.worker.masking import shortened
from rmqcluster.worker.refusals import NotHere
from rmqcluster.worker.users import unreadable
from rmqcluster.worker.warm import FORK, KILL, REPORT
from rmqcluster.worker.watch import ORDERED, Ending, RunLost

PYTHON_VARIABLES = ("PYTHONPATH", "PYTHONDONTWRITEBYTECODE")
LATE_SECONDS = 5.0  # the warm process ends a slow import itself, to show where it hangs
TURN_SECONDS = 0.25
KILL_SECONDS = 5.0  # for a child to end; then the warm process goes, too
IDLE_CPU_SECONDS = 0.05
SHOWN_CHARACTERS = 8000


class Application:
    """While a function runs, this is also its `watch.Running`."""

    def __init__(self, home: Home, orders: int) -> None:
        self._home, self._orders = home, orders
        self._socket: socket.socket | None = None
        self._held = ExitStack()
        self.functions: Sequence[str] = ()
        self.threads = self.warm = self.since = 0
        self.rollup: int | None = None
        self._inherited_bytes = self._spent_faults = 0
        self.spent_seconds = 0.0
        self._channel: socket.socket | None = None  # to the child
        self._kind: object = None  # of the tasks that the child may see

    @property
    def has_child(self) -> bool:
        return self._channel is not None

    def prepare(self, kind: object = None) -> None:
        """Have a warm process, also if the last one has ended, and no child of another kind. Raises NotHere."""
        self.dismiss(unless=kind)
        self._kind = kind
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

    def begin(self, pipes: Pipes) -> None:
        """The child's ends stay open here, too: their closing would wake this process for nothing."""
        assert self._socket is not None, "prepared"
        if self._channel is None:
            self._channel, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
            self._inherited_bytes, self._spent_faults, self.spent_seconds = resident(self.warm).used_bytes, 0, 0.0
            with theirs:
                socket.send_fds(self._socket, [FORK], [theirs.fileno()])
        pipes.feed()
        pipes.wake_on(self._socket.fileno())
        pipes.wake_on(self._channel.fileno())
        with suppress(ConnectionError):  # the child has ended, which the warm process reports
            socket.send_fds(self._channel, [b"r"], pipes.child_ends)

    def ending(self) -> Ending | None:
        """Raises NotHere if it has not begun, and RunLost."""
        assert self._channel is not None, "begun"
        if len(figures := _waiting(self._channel) or b"") != FIGURES.size:
            return self._reported()
        microseconds, peak, faults, held = FIGURES.unpack(figures)
        ending = self._of_this_run(0, microseconds / 1e6, peak, faults)
        self.spent_seconds, self._spent_faults = microseconds / 1e6, faults - held
        return ending

    def is_at_rest(self) -> bool:
        """Between two tasks no limit is watched, so the child's word that it has left nothing is checked."""
        usage = usage_below(os.getpid(), self.warm)
        return usage.processes == 1 and usage.cpu_seconds < self.spent_seconds + IDLE_CPU_SECONDS

    def dismiss(self, unless: object = None) -> None:
        """Between two tasks: end the child unless it is of this kind, and notice if the warm process has ended."""
        if self._socket is None:
            return
        if self._channel is None:
            if _waiting(self._socket) is not None:
                self.close()
        elif unless != self._kind or _waiting(self._socket, socket.MSG_PEEK) == b"":
            with suppress(OSError, NotHere, RunLost):
                self._socket.send(KILL)
                os.kill(self.warm, signal.SIGCONT)  # a task may have stopped it
                select.select([self._socket], [], [], KILL_SECONDS)
                if self._reported() is not None:
                    return
            self.close()

    def close(self) -> None:
        """End all that is below this process."""
        end_below(os.getpid())
        self._forget_child()
        self._held.close()
        self._socket, self.rollup, self.warm = None, None, 0

    def _reported(self) -> Ending | None:
        """How the child has ended, once the warm process says so."""
        assert self._socket is not None, "prepared"
        if (report := _waiting(self._socket)) is None:
            return None
        self._forget_child()
        if len(report) != REPORT.size:
            raise RunLost("the process that it was forked from has ended")
        trouble, is_fit, pid, status, cpu_seconds, peak, faults = REPORT.unpack(report)
        if trouble:
            raise NotHere(f"this worker cannot start a process: {os.strerror(trouble)}")
        self.since = pid
        if not is_fit:
            self.close()
        return self._of_this_run(os.waitstatus_to_exitcode(status), cpu_seconds, peak, faults)

    def _of_this_run(self, code: int, cpu_seconds: float, peak: int, faults: int) -> Ending:
        """The kernel counts for the process. What that still holds of earlier runs is this run's memory, too."""
        peak_bytes = peak * 1024 - self._inherited_bytes
        return Ending(code, cpu_seconds - self.spent_seconds, peak_bytes, faults - self._spent_faults)

    def _forget_child(self) -> None:
        if self._channel is not None:
            self._channel.close()
        self._channel = None

    def _start(self) -> None:
        home = self._home
        here = Path(tempfile.mkdtemp(dir=home.place))
        self._held.callback(remove, here)
        ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
        self._held.enter_context(ours).setblocking(False)
        argv = python_argv("rmqcluster.worker.warm", str(theirs.fileno()), str(home.import_seconds), *home.modules)
        inherited = {name: os.environ[name] for name in PYTHON_VARIABLES if name in os.environ}
        program = Program(argv, home.variables(here) | inherited, None, home.user, [theirs.fileno()])
        with theirs, Pipes(None, b"", PAYLOAD_BYTES_MAX) as pipes:
            home.give(here, pipes)
            self.warm = self.since = home.launch(program, pipes)
            theirs.close()
            self._await_import(ours, pipes)
            told = parse_json(pipes.stdout)
        self._socket, self.functions, self.threads = ours, _checked(told), told["threads"]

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
        said = shortened(pipes.stderr.decode("utf-8", "replace").strip(), SHOWN_CHARACTERS)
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
