"""One slot of a worker, a process of its own: runs one task after the other, and leaves nothing of it behind.

It adopts the orphans of what it starts, so no descendant of a task escapes it. When the worker ends in any way, the
slot sees its connection closed, ends its task and itself.
"""

import os
import resource
import stat
import sys
import tempfile
import time
from collections.abc import Mapping
from dataclasses import dataclass
from multiprocessing.connection import Connection
from pathlib import Path
from signal import SIGKILL, SIGTERM, Signals

from rmqcluster.errors import CommandFailed
from rmqcluster.process import prctl
from rmqcluster.process.descendants import collect_orphans, end_below, usage_below
from rmqcluster.process.launch import Program, launch
from rmqcluster.process.pipes import Pipes
from rmqcluster.worker import scripts
from rmqcluster.worker.disk import remove, remove_all
from rmqcluster.worker.messages import PAYLOAD_BYTES_MAX, Limits, Offer, Result, decode, encode

TRY_AGAIN, CANNOT_RUN = 75, 126  # exit codes, as in sysexits.h and of a shell
TURN_SECONDS = 0.1
POLL_SECONDS = 0.25  # between two looks at what a task uses
GRACE_SECONDS = 0.7  # between SIGTERM and SIGKILL: a cancelled task ends within a second
LOG_CHARACTERS = 8192
SPARE_THREADS = 1000  # the kernel counts threads as processes, and those of other workers' slots with the same user
PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
END = b"end"
TASK_ID = "RMQCLUSTER_TASK_ID"


@dataclass(frozen=True, slots=True)
class Home:
    """What a slot is started with."""

    worker: str
    directory: Path  # of the executables
    place: Path  # below which tasks write
    user: int | None  # as whom they run; None: as this process


class NotAllowed(Exception):
    """This worker does not run it."""


class NotHere(NotAllowed):
    """Another worker may have it: a new image comes to one after the other."""


def find(directory: Path, name: str) -> Path:
    """The executable of that name. Raises NotAllowed for whatever is not a plain file right in the directory."""
    path = directory / name
    if not name or Path(name).name != name or name.startswith("."):
        raise NotAllowed("its name is no file's name")
    try:
        found = path.lstat()
    except OSError as error:
        raise NotHere(f"this worker has no executable {name} ({error.strerror})") from None
    if not stat.S_ISREG(found.st_mode):
        raise NotAllowed(f"{name} is no plain file")
    if found.st_mode & (stat.S_ISUID | stat.S_ISGID):
        raise NotAllowed(f"{name} runs as another user")
    if not found.st_mode & 0o111:
        raise NotAllowed(f"{name} is not executable")
    return path


def serve(connection: Connection, home: Home) -> None:
    """Run what is offered until the connection ends."""
    prctl.adopt_orphans()
    prctl.forbid_new_privileges()  # what became another user could not be ended
    prctl.hide_memory()
    while True:
        try:
            given = connection.recv_bytes()
        except EOFError:
            return
        if given == END:
            continue  # it came too late
        offer = decode(Offer.kind, given)
        assert isinstance(offer, Offer)
        connection.send_bytes(encode(_run(offer, connection, home)))


def _run(offer: Offer, connection: Connection, home: Home) -> Result:
    began, here, is_started = time.monotonic(), None, False
    try:
        here = Path(tempfile.mkdtemp(dir=home.place))
        if home.user is not None:
            os.chown(here, home.user, home.user)
        argv = [str(find(home.directory, offer.run))]
        program = Program(argv, _environment(offer, here), here, home.user, limits=_kernel_limits(offer.limits, home))
        with Pipes(None, offer.payload, PAYLOAD_BYTES_MAX + 1) as pipes:
            pid, is_started = launch(program, *pipes.child_ends), True
            pipes.started(pid)
            why, memory = _watch(pid, pipes, offer.limits, connection)
            _, status, used = os.wait4(pid, 0)
            end_below(os.getpid())  # what is left writes no more
            pipes.drain()
            output, log = pipes.stdout, pipes.stderr[-LOG_CHARACTERS:].decode("utf-8", "replace").replace("\0", "")
        code = os.waitstatus_to_exitcode(status)
        error, again = why or _too_long(output) or _in_words(code), code == TRY_AGAIN and not why
        if code in scripts.NOT_STARTED and (cause := scripts.wrong_line_endings(Path(argv[0]))):
            error = f"{error}: {cause}"
        cpu_seconds, memory = used.ru_utime + used.ru_stime, max(memory, used.ru_maxrss * 1024)
    except (NotAllowed, CommandFailed) as refusal:
        error, again = str(refusal), isinstance(refusal, NotHere)
        if isinstance(refusal, CommandFailed):
            error = scripts.why_not_started(home.directory / offer.run) or error
        code, cpu_seconds, memory, log, output = CANNOT_RUN, 0.0, 0, "", b""
    except OSError as trouble:  # a full disk, no more processes: if it has not begun, another worker may run it
        error, again = f"this worker has a problem: {trouble}", not is_started
        code, cpu_seconds, memory, log, output = CANNOT_RUN, 0.0, 0, "", b""
    finally:
        end_below(os.getpid())
        if here is not None:
            remove(here)
    seconds, output = time.monotonic() - began, output[:PAYLOAD_BYTES_MAX]
    return Result(home.worker, offer.ticket, offer.name, error, again, code, seconds, cpu_seconds, memory, log, output)


def _environment(offer: Offer, here: Path) -> Mapping[str, str]:
    ticket = offer.ticket
    return {
        "PATH": PATH,
        "LANG": "C.UTF-8",
        "TMPDIR": str(here),
        TASK_ID: ticket.task,
        "RMQCLUSTER_TASK_ATTEMPT": str(ticket.attempt),
        "RMQCLUSTER_TASK_KEY": offer.key,
    }


def _kernel_limits(limits: Limits, home: Home) -> list[tuple[int, int]]:
    """What the kernel watches by itself, at most this worker's own limits; `_watch` looks at all processes together."""
    seconds = round(limits.cpu_seconds) + 2  # later than `_watch`, which says why
    wanted = {resource.RLIMIT_CPU: seconds, resource.RLIMIT_DATA: limits.memory_bytes, resource.RLIMIT_CORE: 0}
    if home.user is not None:  # a fork bomb would fill the host between two looks
        wanted[resource.RLIMIT_NPROC] = limits.processes + SPARE_THREADS
    return [(kind, _clamped(kind, most)) for kind, most in wanted.items()]


def _clamped(kind: int, wanted: int) -> int:
    _, own = resource.getrlimit(kind)
    return wanted if own == resource.RLIM_INFINITY else min(wanted, own)


def _watch(pid: int, pipes: Pipes, limits: Limits, connection: Connection) -> tuple[str, int]:
    """Until it has ended. Why it was ended, or "", and the most memory that was seen."""
    began, looked_at, killed_at, why, memory = time.monotonic(), time.monotonic(), float("inf"), "", 0
    while os.waitid(os.P_PID, pid, os.WEXITED | os.WNOHANG | os.WNOWAIT) is None:
        pipes.turn(TURN_SECONDS)
        now, reason = time.monotonic(), ""
        if now - began > limits.wall_seconds:
            reason = f"ran for longer than {limits.wall_seconds:g} s"
        elif connection.poll():
            reason = "ended by an order"
        elif len(pipes.stdout) > PAYLOAD_BYTES_MAX:
            reason = _too_long(pipes.stdout)
        elif now - looked_at > POLL_SECONDS:
            collect_orphans(but=pid)
            looked_at, used = now, usage_below(os.getpid())
            memory = max(memory, used.memory_bytes)
            reason = _over(limits, used.processes, used.memory_bytes, used.cpu_seconds)
        if reason and not why:
            why, killed_at = reason, now + GRACE_SECONDS
            _signal(pid, SIGTERM)
        elif now > killed_at:
            _signal(pid, SIGKILL)
    return why, memory


def _over(limits: Limits, processes: int, memory_bytes: int, cpu_seconds: float) -> str:
    if memory_bytes > limits.memory_bytes:
        return f"used more than {limits.memory_bytes} bytes of memory"
    if cpu_seconds > limits.cpu_seconds:
        return f"used more than {limits.cpu_seconds:g} s of processor time"
    return f"had more than {limits.processes} processes" if processes > limits.processes else ""


def _signal(pid: int, number: Signals) -> None:
    """To the task's process group; its leader is not collected yet, so that the id is still its own."""
    os.killpg(pid, number)


def _too_long(output: bytes) -> str:
    return f"wrote more than {PAYLOAD_BYTES_MAX} bytes of output" if len(output) > PAYLOAD_BYTES_MAX else ""


def _in_words(code: int) -> str:
    if code < 0:
        known = {int(one): one.name for one in Signals}
        return f"ended by {known.get(-code, f'signal {-code}')}"
    return f"exit code {code}" if code else ""


if __name__ == "__main__":
    descriptor, its_worker, tasks, its_place, uid = sys.argv[1:]
    try:
        serve(Connection(int(descriptor)), Home(its_worker, Path(tasks), Path(its_place), int(uid) if uid else None))
    except ConnectionError:
        pass  # the worker was killed
    finally:
        remove_all(Path(its_place))
