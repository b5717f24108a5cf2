"""A slot's side of running the application's functions: it starts the warm process, and hands tasks to its children.

The *warm process* (`warm.py`) imports the application's modules once, and forks a *child* (`call.py`) to run tasks. A
child is reused for tasks of the same *kind*: the same definition, limits and secrets. One child is in use at a time. A
few others may be *parked*, which means stopped until their kind of task comes again.

The slot sends orders to the warm process, which reports when a child has ended or is parked. It also has a channel to
each child, for the tasks themselves. A *rollup* is an open descriptor of a process's /proc/PID/smaps_rollup, through
which the slot measures shared memory.
"""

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
# Wait this much longer than the imports may take: the warm process aborts them itself, and shows where they hang.
LATE_SECONDS = 5.0
TURN_SECONDS = 0.25
KILL_SECONDS = 5.0  # how long a killed child may take to end, before the warm process is killed too
IDLE_CPU_SECONDS = 0.05  # the processor time that a child may use between two tasks
SHOWN_CHARACTERS = 8000  # how much of a failed import's output is shown
PARKED_MAX = 3


@dataclass(slots=True)
class _Child:
    """What the slot knows of one child of the warm process."""

    channel: socket.socket
    kind: object  # the only kind of task that it may be given
    inherited_bytes: int  # the memory of the warm process at the fork
    spent_seconds: float = 0.0  # the processor time of its earlier runs
    spent_faults: int = 0  # their page faults, less the pages that it may still hold
    used_at: float = 0.0  # when its last task ended
    pid: int = 0  # known once it has been parked
    rollup: int | None = None  # only while it is parked
    code: int | None = None  # its exit code, once it has announced that it is exiting
    killed_at: float = math.inf  # when it is killed if it has not exited by then

    def drop_rollup(self) -> None:
        if self.rollup is not None:
            os.close(self.rollup)
        self.rollup = None

    def close(self) -> None:
        self.drop_rollup()
        self.channel.close()


class Application:
    """The warm process of one slot, with its children.

    While a function runs, this object also implements `watch.Running` and `watch.FunctionRun` for that run. `orders` is
    a descriptor that becomes readable when the worker wants the task ended.
    """

    def __init__(self, home: Home, orders: int) -> None:
        self._home = home
        self._orders = orders
        self._socket: socket.socket | None = None  # to the warm process
        self._cleanup = ExitStack()  # releases the warm process's directory and descriptors
        self.functions: Sequence[str] = ()  # the references of the imported functions
        self.sockets: Sequence[str] = ()  # the connections that the imports have left open
        # The number of threads that the imports have started, the warm process's pid, and a run's lowest possible pid.
        self.threads = self.warm = self.since = 0
        self.rollup: int | None = None
        self._child: _Child | None = None  # the child in use
        self._parked: list[_Child] = []  # the one that has been parked for longest comes first
        self._kind: object = None  # the kind of task that was prepared last
        self._secrets: Mapping[str, str] | None = None  # the secrets that all children have

    @property
    def has_child(self) -> bool:
        """Whether a child is in use."""
        return self._child is not None

    @property
    def has_children(self) -> bool:
        """Whether any child is in use or parked."""
        return self._child is not None or bool(self._parked)

    @property
    def spent_seconds(self) -> float:
        return self._child.spent_seconds if self._child else 0.0

    @property
    def has_returned(self) -> bool:
        return self._child is not None and self._child.code is not None

    def parked(self) -> Mapping[int, int | None]:
        """Return the pid and rollup of each parked child, except those that have ended, whose pids may be reused."""
        return {
            child.pid: child.rollup for child in self._parked if _receive_now(child.channel, socket.MSG_PEEK) is None
        }

    def interrupt(self) -> None:
        """Raise TimeLimitExceeded in the running function."""
        self._order(INTERRUPT)

    def prepare(self, kind: object = None, secrets: Mapping[str, str] | None = None) -> None:
        """Get ready for a task of this kind: resume its parked child, if any, and start a warm process if none runs.

        Children of other kinds are parked if they have the same secrets, and are ended otherwise. If `secrets` is None,
        as for a shared slot, they are always ended. Raises NotHere if the modules cannot be imported.
        """
        self._notice_loss()
        if secrets != self._secrets or (secrets is None and kind != self._kind):
            self.dismiss()
        if self._child is None or self._child.kind != kind:
            self._park()
            if len(self._parked) > PARKED_MAX and all(child.kind != kind for child in self._parked):
                self._end_parked(self._parked[0])
            if same_kind := [child for child in self._parked if child.kind == kind]:
                self._resume(same_kind[0])
        self._kind = kind
        self._secrets = secrets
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
        """Hand a task's pipes to the child in use, after having one forked if there is none.

        `shared` is the descriptor of a stream from which a new child is to take many tasks at a time. The child's ends
        of the pipes stay open here too, because their closing would wake this process for nothing.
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
        with suppress(ConnectionError):  # The child has ended, which the warm process will report.
            socket.send_fds(self._child.channel, [RUN], [*pipes.child_ends, *shared])

    def ending(self) -> Ending | None:
        """Return how the current run has ended, or None if it has not. Kill a child that takes too long to exit.

        Raises NotHere if no child could be forked, and RunLost if the warm process has died or the child does not end.
        """
        child = self._child
        now = time.monotonic()
        assert child is not None, "begun"
        message = _receive_now(child.channel) or b""
        if len(message) == FIGURES.size and child.code is None:
            # The task has succeeded, and the child stays for the next one.
            microseconds, peak_kib, faults, held_pages = FIGURES.unpack(message)
            ending = _of_this_run(child, 0, microseconds / 1e6, peak_kib, faults)
            child.spent_seconds = microseconds / 1e6
            child.spent_faults = faults - held_pages
            child.used_at = now
            return ending
        if len(message) == EXIT_NOTICE.size and child.code is None:
            child.code = EXIT_NOTICE.unpack(message)[0]
            child.killed_at = now + END_SECONDS
        if now >= child.killed_at + KILL_SECONDS:
            raise RunLost("its process did not end after the function had")
        if now >= child.killed_at:
            self._order(KILL)
        return self._reported()

    def is_at_rest(self) -> bool:
        """Tell whether the idle child is really alone and uses no processor time.

        No limit is enforced between two tasks, so the child's own claim to have left nothing behind is checked.
        """
        usage = usage_below(os.getpid(), {self.warm, *self.parked()})
        return usage.processes == 1 and usage.cpu_seconds < self.spent_seconds + IDLE_CPU_SECONDS

    def dismiss(self, idle_seconds: float = 0.0) -> None:
        """End the children that have had no task for `idle_seconds`; by default, all. Call it between two tasks."""
        self._notice_loss()
        cutoff = time.monotonic() - idle_seconds
        if self._child is not None and self._child.used_at <= cutoff:
            self.end_child()
        while self._parked and self._parked[0].used_at <= cutoff:
            self._end_parked(self._parked[0])

    def end_child(self, seconds: float = END_SECONDS) -> None:
        """End the child in use, if any. It gets `seconds` to exit by itself, and is then killed.

        Call it between two tasks. If the child survives even that, the warm process is ended too.
        """
        if self._child is not None:
            self._child.channel.shutdown(socket.SHUT_WR)
            self._await_report(seconds)
        if self._child is not None:
            self._order(KILL)
            self._await_report(KILL_SECONDS)
        if self._child is not None:
            self.close()

    def close(self) -> None:
        """Kill all descendants of this process, the warm process included, and release their resources."""
        end_below(os.getpid())
        for child in filter(None, (self._child, *self._parked)):
            child.close()
        self._cleanup.close()
        self._socket = None
        self.rollup = None
        self.warm = 0
        self._child = None
        self._parked = []

    def _notice_loss(self) -> None:
        """Clean up if the warm process has died."""
        if self._socket is not None and _receive_now(self._socket, socket.MSG_PEEK) == b"":
            self.close()

    def _park(self) -> None:
        """Park the child in use, or end it if that fails.

        The child first hides its memory, so that the next task, which has the same user, cannot read it.
        """
        if (child := self._child) is None:
            return
        with suppress(OSError):
            child.channel.send(HIDE)
            if select.select([child.channel], [], [], KILL_SECONDS)[0]:
                reply, rollups, _, _ = socket.recv_fds(child.channel, 1, 1)
                child.rollup = rollups[0] if rollups else None
                if reply == HIDE:
                    self._order(PARK)
                    self._await_report(KILL_SECONDS)
                    if self._child is not None:  # A late report would be mistaken for the next child's.
                        self.close()
        self.end_child(0.0)

    def _resume(self, child: _Child) -> None:
        """Continue a parked child, and make it the one in use."""
        self._parked.remove(child)
        child.drop_rollup()
        self._child = child
        self.since = child.pid
        self._order(RESUME + b"%d" % child.pid)

    def _end_parked(self, child: _Child) -> None:
        """End a parked child. It has to be resumed in order to exit, so the child in use is parked first."""
        self._park()
        if child in self._parked:
            self._resume(child)
            self.end_child()

    def _order(self, order: bytes) -> None:
        """Send an order to the warm process."""
        assert self._socket is not None, "prepared"
        with suppress(OSError):  # It has died, which `_reported` will notice.
            self._socket.send(order)
            os.kill(self.warm, signal.SIGCONT)  # A task may have stopped it.

    def _await_report(self, seconds: float) -> None:
        """Wait up to `seconds` for the warm process's report, and handle it. After an error, end all processes."""
        assert self._socket is not None, "prepared"
        try:
            os.kill(self.warm, signal.SIGCONT)
            select.select([self._socket], [], [], seconds)
            self._reported()
        except (OSError, NotHere, RunLost):
            self.close()

    def _reported(self) -> Ending | None:
        """Handle the warm process's report, if one has arrived, and return how the child has ended.

        Return None if there is no report yet, or if the child was parked. Raises NotHere if the fork has failed, and
        RunLost if the warm process has died.
        """
        child = self._child
        ending = None
        assert self._socket is not None, "prepared"
        assert child is not None, "in use"
        if (report := _receive_now(self._socket)) is None:
            return None
        if len(report) != REPORT.size:
            raise RunLost("the process that it was forked from has ended")
        fork_errno, is_reusable, child.pid, status, cpu_seconds, peak_kib, faults = REPORT.unpack(report)
        self._child = None
        if status == PARKED:
            self._parked.append(child)
        else:
            if child.code is None and len(notice := _receive_now(child.channel) or b"") == EXIT_NOTICE.size:
                [child.code] = EXIT_NOTICE.unpack(notice)
            child.close()
            code = os.waitstatus_to_exitcode(status) if child.code is None else child.code
            ending = _of_this_run(child, code, cpu_seconds, peak_kib, faults)
        if fork_errno:
            raise NotHere(f"this worker cannot start a process: {os.strerror(fork_errno)}")
        self.since = child.pid
        if not is_reusable:
            self.close()
        return ending

    def _start(self) -> None:
        """Start the warm process, wait for its imports, and read what it has found."""
        home = self._home
        directory = Path(tempfile.mkdtemp(dir=home.place))
        self._cleanup.callback(remove, directory)
        ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
        self._cleanup.enter_context(ours).setblocking(False)
        argv = python_argv(
            "rmqcluster.tasks.worker.warm", str(theirs.fileno()), str(home.import_seconds), *home.modules
        )
        inherited = {name: os.environ[name] for name in PYTHON_VARIABLES if name in os.environ}
        program = Program(argv, home.variables(directory) | inherited, None, home.user, [theirs.fileno()])
        with theirs, Pipes(None, b"", PAYLOAD_BYTES_MAX) as pipes:
            home.give(directory, pipes)
            self.warm = self.since = home.launch(program, pipes)
            theirs.close()
            self._await_import(ours, pipes)
            imported = parse_json(pipes.stdout)
        functions = _checked(imported)
        threads = imported["threads"]
        self._socket = ours
        self.functions = functions
        self.threads = threads
        self.sockets = imported["sockets"]

    def _await_import(self, ours: socket.socket, pipes: Pipes) -> None:
        """Wait until the warm process says that it is ready, and keep the rollup that it sends along.

        Raises NotHere, with the masked output of the imports, if they fail or take too long. It is also raised if the
        worker orders the task to end.
        """
        seconds = self._home.import_seconds
        woken = list[int]()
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
                self._cleanup.callback(os.close, self.rollup)
            if ready:
                return
        output = Masker(self._home.secret_values()).clean(pipes.stderr.decode("utf-8", "replace"))
        output = shortened(output.strip(), SHOWN_CHARACTERS)
        if time.monotonic() >= ends_at:
            raise NotHere(f"it took longer than {seconds:g} s; move what waits into a function\n{output}")
        raise NotHere(f"\n{output}" if output else "Python has ended without a word; has it run out of memory?")

    def _advice(self) -> str:
        """Return what to add to an import error if tasks run as another user, such as the files that it cannot read."""
        user = self._home.user
        if user is None:
            return ""
        python_paths = [sys.executable, sysconfig.get_path("stdlib"), *rmqcluster.__path__]
        places = [Path(path).absolute() for path in (*python_paths, ".", *sys.path)]
        split_modules = [module.split(".") for module in self._home.modules]
        module_paths = [Path(*parts[: depth + 1]) for parts in split_modules for depth in range(len(parts))]
        files = [
            place / f"{module_path}{suffix}"
            for place in places
            for module_path in module_paths
            for suffix in ("", ".py")
        ]
        unreadable_paths = unreadable([*places, *files], user)
        topmost = [
            str(path) for path in unreadable_paths if not any(parent in unreadable_paths for parent in path.parents)
        ]
        if not topmost:
            return f"\nThe modules are imported as the slot's user ({user}), and without the worker's environment."
        return (
            f"\nA worker that is root runs tasks as another user ({user}), who cannot read {', '.join(topmost)}. "
            "Allow everybody to read that and to enter the directories above it, move it to a place like /opt, "
            "or start the worker as an ordinary user."
        )


def _of_this_run(child: _Child, code: int, cpu_seconds: float, peak_kib: int, faults: int) -> Ending:
    """Turn the kernel's figures, which cover the child's whole life, into those of its current run.

    Memory that the child still holds from earlier runs counts for this run too.
    """
    peak_bytes = peak_kib * 1024 - child.inherited_bytes
    return Ending(code, cpu_seconds - child.spent_seconds, peak_bytes, faults - child.spent_faults)


def _receive_now(source: socket.socket, flags: int = 0) -> bytes | None:
    """Return the socket's next message without waiting: None if there is none yet, and empty if the peer has gone."""
    try:
        return source.recv(REPORT.size, flags | socket.MSG_DONTWAIT)
    except BlockingIOError:
        return None
    except ConnectionError:
        return b""


def _checked(imported: Mapping[str, Sequence[str]]) -> Sequence[str]:
    """Return the imported functions. Raises NotHere if a scheduler would refuse reports that list them."""
    if len(imported["functions"]) > LIST_MAX or not all(
        is_text(reference, TEXT_MAX) for reference in imported["functions"]
    ):
        raise NotHere(f"a worker takes up to {LIST_MAX} functions, with names of up to {TEXT_MAX} bytes")
    return imported["functions"]
