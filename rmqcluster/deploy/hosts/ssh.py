"""Reaches one host with the system's `ssh`, so that the user's configuration, agent and known hosts apply.

One connection carries the requests to the host's agent, and all secrets. Commands run in further sessions of that
connection. No option here concerns host keys.
"""

import inspect
import os
import signal
import socket
import subprocess
import tempfile
import threading
import uuid
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from typing import IO, Any

from rmqcluster.base.retry import Retry
from rmqcluster.base.text import printable
from rmqcluster.deploy.hosts import bootstrap, layout, login_shell, systemd, wire
from rmqcluster.deploy.hosts.release import PackedRelease
from rmqcluster.errors import Busy, CommandFailed, ConfigurationError, PlatformUnavailable

FAILED = 255  # the exit code of ssh itself, as opposed to that of its command
LOGIN_SECONDS = 300.0  # includes copying the release
ANSWER_SECONDS = 2 * systemd.SECONDS  # for an agent that hangs; ssh notices a dead host much sooner
LOCK_SECONDS = 5.0
END_SECONDS = 3.0
_OPTIONS = (
    "BatchMode=yes",  # several hosts are contacted at once, so their questions could not be told apart
    "ConnectTimeout=10",
    "ServerAliveInterval=5",
    "ServerAliveCountMax=6",
    "ControlPersist=no",
    "RemoteCommand=none",
    "ClearAllForwardings=yes",
    "LogLevel=ERROR",
)
_AS_ROOT = 'if [ "$(id -u)" = 0 ]; then exec "$@"; else exec sudo -n -- "$@"; fi'
# The system's python3 may be older than another that is installed. The oldest that will do is the most stable choice.
_PYTHON = f"""
for python in python3 $(seq -f python3.%g {bootstrap.PYTHON_MIN[1]} 30); do
  "$python" -I -S -c 'import sys; sys.exit(sys.version_info < {bootstrap.PYTHON_MIN})' 2>/dev/null &&
    exec "$python" "$@"
done
echo "it has no Python 3.11 or newer. Install one, as python3 or under a name like python3.11" >&2
exit {bootstrap.UNFIT}
"""
_RUN_PYTHON = ("sh", "-c", _PYTHON, "sh")


class SshHost:
    """The connection to one host. It is opened by the first request, and again by the first after it has dropped."""

    def __init__(self, destination: str, release: PackedRelease) -> None:
        self.destination = destination
        self._release = release
        self._call_id = uuid.uuid4().hex
        self._turn = threading.RLock()
        self._resources = ExitStack()
        self._channel: tuple[socket.socket, IO[bytes]] | None = None
        self._control_path = "none"
        self._holds_lock = False

    def call(self, method: str, *arguments: object) -> Any:
        """Have the agent run a method of `Machine`, and return the result.

        Raises CommandFailed if the method fails. After PlatformUnavailable, it is unknown whether it has run.
        """
        with self._turn:
            reply = wire.decode(self._exchange(wire.encode([method, *arguments])))
        if "error" in reply:
            raise CommandFailed(f"{self.destination}: {reply['error']}")
        return reply["result"]

    def lock(self) -> None:
        """Keep other commands from changing this host, until `close`. Raises Busy."""
        if not self._holds_lock and not Retry(LOCK_SECONDS, 0.5).until(lambda: self.call("lock")):
            raise Busy(
                f"another command is changing {self.destination}. Try again when it has ended. "
                f"If its machine is gone, that takes {wire.SILENCE_SECONDS:g} s"
            )
        self._holds_lock = True

    def keep_alive(self) -> None:
        """Tell an idle agent that this command still runs."""
        if self._turn.acquire(blocking=False):
            try:
                if self._channel:
                    self.call("ping")
            finally:
                self._turn.release()

    def python(
        self,
        arguments: Sequence[str],
        variables: Mapping[str, str],
        directory: str = str(layout.HOME),
        *,
        terminal: bool = False,
    ) -> list[str]:
        """Return the command line that runs Python with this release on the host. Nothing in it may be secret."""
        environment = {
            **layout.ENVIRONMENT,
            "PYTHONPATH": str(self._release.directory),
            wire.CALL_VARIABLE: self._call_id,
            **({"TERM": os.environ.get("TERM", "dumb")} if terminal else {}),
            **variables,
        }
        assignments = [f"{name}={value}" for name, value in environment.items()]
        command = ["env", "-i", "-C", directory, *assignments, *_RUN_PYTHON, "-s", "-P", *arguments]
        if terminal:
            return self._ssh(["-t", "-oControlMaster=no"], command)
        return login_shell.without_noise(self._ssh(["-T", "-oControlMaster=no"], command, is_marked=True))

    def close(self) -> None:
        self._channel = None
        self._control_path = "none"
        self._resources.close()

    def _ssh(self, options: Sequence[str], command: Sequence[str], *, is_marked: bool = False) -> list[str]:
        common_options = [f"-o{option}" for option in (*_OPTIONS, f"ControlPath={self._control_path}")]
        remote_command = login_shell.remote_command(["sh", "-c", _AS_ROOT, "sh", *command], is_marked=is_marked)
        return ["ssh", *options, *common_options, "--", self.destination, remote_command]

    def _exchange(self, request: bytes) -> bytes:
        """Send a line to the agent, and return its answer."""
        try:
            connection, replies = self._channel or self._connect()
            connection.sendall(request)
            return _line(replies)
        except OSError as error:
            raise PlatformUnavailable(self._closed_after(error)) from error
        except (KeyboardInterrupt, SystemExit):
            self.close()  # the late answer must not be taken for that to the next request
            raise

    def _connect(self) -> tuple[socket.socket, IO[bytes]]:
        """Start the agent. If this command held the lock before, take it again before anything else is asked."""
        try:
            connection = self._start_ssh()
        except OSError as error:
            advice = "Install OpenSSH's client, and check that /tmp is writable"
            raise ConfigurationError(f"ssh cannot be started: {error.strerror}. {advice}") from None
        replies = self._resources.enter_context(connection.makefile("rb"))
        self._resources.callback(_hang_up, connection)
        connection.settimeout(LOGIN_SECONDS)
        while (line := _line(replies).strip()) != bootstrap.READY:
            if line == bootstrap.SEND_RELEASE:
                connection.sendall(b"%d\n" % len(self._release.archive) + self._release.archive)
        connection.settimeout(ANSWER_SECONDS)
        self._channel = connection, replies
        if self._holds_lock and not self.call("lock"):
            self.close()
            raise PlatformUnavailable(f"{self.destination} is locked, by the dropped connection or another command")
        return connection, replies

    def _start_ssh(self) -> socket.socket:
        """Start ssh, and return the socket that is its input and output. Unlike a pipe, a socket has a timeout."""
        keep = self._resources.enter_context
        # TMPDIR may be too long for the path of a socket.
        self._control_path = keep(tempfile.TemporaryDirectory(prefix="rmqcluster-ssh-", dir="/tmp")) + "/socket"
        self._errors = keep(tempfile.TemporaryFile())  # noqa: SIM115 - closed with the connection
        python = ["env", f"PATH={layout.ENVIRONMENT['PATH']}", *_RUN_PYTHON, "-I"]  # the same for every user
        agent = [*python, "-c", inspect.getsource(bootstrap), str(self._release.directory), self._call_id]
        argv = self._ssh(["-T", "-oControlMaster=yes"], agent)
        ours, theirs = socket.socketpair()
        keep(ours)
        with theirs, _without_sigint():
            self._process = subprocess.Popen(argv, stdin=theirs.fileno(), stdout=theirs.fileno(), stderr=self._errors)
        self._resources.callback(_end, self._process)
        return ours

    def _closed_after(self, error: OSError) -> str:
        """Close a connection that has failed, and return why it did."""
        _end(self._process)
        last_lines = []
        with suppress(ValueError):  # another thread has closed the connection
            self._errors.seek(0)
            last_lines = self._errors.read().decode(errors="replace").strip().splitlines()[-2:]
        self.close()
        reason = printable(" ".join(last_lines) or str(error), 400).rstrip(".")
        if self._process.returncode == bootstrap.UNFIT and last_lines:
            return f"{self.destination}: {printable(last_lines[-1], 400)}"
        if 0 < self._process.returncode < FAILED:
            return f"{self.destination} has to run python3 as root or with `sudo -n`, but: {reason}"
        advice = f"This has to work without a question:  ssh {self.destination} true"
        return f"{self.destination} is unreachable: {reason}. {advice}"


@contextmanager
def _without_sigint() -> Iterator[None]:
    """Keep Ctrl-C from a program that is started in the block. A command needs its connections to clean up then."""
    before = signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGINT])
    try:
        yield
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, before)


def _line(replies: IO[bytes]) -> bytes:
    line = replies.readline()
    if not line.endswith(b"\n"):
        raise ConnectionError("the connection has ended")
    return line


def _hang_up(connection: socket.socket) -> None:
    """End the agent's input, and wake a thread that waits for its answer."""
    with suppress(OSError):
        connection.shutdown(socket.SHUT_RDWR)


def _end(process: "subprocess.Popen[bytes]") -> None:
    try:
        process.wait(END_SECONDS)
    except subprocess.TimeoutExpired:
        process.kill()
        process.wait()
