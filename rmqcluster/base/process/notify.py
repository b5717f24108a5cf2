"""Both ends of systemd's notification protocol: the broker reports to its supervisor, and the supervisor to systemd.

As sd_notify(3) describes, a message is one datagram with lines of NAME=value. RabbitMQ sends READY=1, STOPPING=1 and
STATUS=….
"""

import re
import shutil
import socket
import tempfile
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

from rmqcluster.base.text import printable

DATAGRAM_BYTES_MAX = 4096
DATAGRAMS_PER_READ_MAX = 64
STATUS_CHARACTERS_MAX = 200
STOP_EXTENSION_SECONDS = 30
PREFIX = "rmqcluster-"
FILE_NAME = "notify"
VIEW_FILE_NAME = "view"
_NAME = re.compile(r"[A-Z][A-Z0-9_]{0,63}")


class NotifySocket:
    """The socket on which a supervisor receives its broker's notifications.

    It is in a private directory that only this user and root can enter. Create it after giving up root, so that it
    belongs to the broker's user. The private directory is created inside `directory`, which by default is the system's
    directory for temporary files.
    """

    def __init__(self, directory: Path | None = None) -> None:
        _remove_abandoned(Path(directory or tempfile.gettempdir()))
        self._directory = Path(tempfile.mkdtemp(prefix=PREFIX, dir=directory))
        self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
        try:
            # Bind under another name first. A socket file that is not yet bound looks abandoned to other
            # supervisors.
            temporary_path = self.path.with_suffix(".new")
            self._socket.bind(str(temporary_path))
            temporary_path.rename(self.path)
        except OSError:
            self.close()
            raise

    @property
    def path(self) -> Path:
        """The socket's path, which the broker gets as NOTIFY_SOCKET."""
        return self._directory / FILE_NAME

    @property
    def view_path(self) -> Path:
        """The path of a second socket, on which the broker may answer probes. `close` removes it too."""
        return self._directory / VIEW_FILE_NAME

    def fileno(self) -> int:
        return self._socket.fileno()

    def read(self) -> list[dict[str, str]]:
        """Return the messages that are waiting, one dict for each datagram. Never blocks.

        One call reads at most `DATAGRAMS_PER_READ_MAX`. Oversized datagrams and malformed lines are dropped. The values
        are made safe to print.
        """
        messages: list[dict[str, str]] = []
        for _ in range(DATAGRAMS_PER_READ_MAX):
            try:
                data = self._socket.recv(DATAGRAM_BYTES_MAX + 1)
            except BlockingIOError:
                break
            if len(data) <= DATAGRAM_BYTES_MAX and (message := _parse(data)):
                messages.append(message)
        return messages

    def close(self) -> None:
        self._socket.close()
        shutil.rmtree(self._directory, ignore_errors=True)


class ServiceManager:
    """Reports to the systemd that has started this process. Without one, it does nothing."""

    def __init__(self, environment: Mapping[str, str]) -> None:
        # A leading @ marks an address in the abstract namespace.
        self._address = re.sub("^@", "\0", environment.get("NOTIFY_SOCKET", ""))
        # Open it now. Otherwise a later shortage of descriptors would look like a stuck loop to systemd.
        self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)

    def alive(self, status: str) -> None:
        """Tell systemd's watchdog that the supervisor's loop is running, and give it a line of status.

        This never blocks. Each message is complete in itself, so the next one makes up for one that is lost.
        """
        self._send(f"READY=1\nWATCHDOG=1\nSTATUS={printable(status, STATUS_CHARACTERS_MAX)}")

    def extend_stop(self) -> None:
        """Ask systemd to wait for this service's stop a little longer, even if its TimeoutStopSec= has passed."""
        self._send(f"EXTEND_TIMEOUT_USEC={STOP_EXTENSION_SECONDS * 1_000_000}")

    def _send(self, message: str) -> None:
        if self._address:
            with suppress(OSError):
                self._socket.sendto(message.encode("utf-8", "replace"), self._address)

    def close(self) -> None:
        self._socket.close()


def _remove_abandoned(directory: Path) -> None:
    """Remove the sockets that killed supervisors of this user have left in `directory`."""
    for path in directory.glob(f"{PREFIX}*/{FILE_NAME}"):
        with suppress(OSError), socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as client:
            try:
                client.connect(str(path))
            except ConnectionRefusedError:
                path.with_name(VIEW_FILE_NAME).unlink(missing_ok=True)
                path.unlink()
                path.parent.rmdir()


def _parse(data: bytes) -> dict[str, str]:
    pairs = (line.split("=", 1) for line in data.decode("utf-8", "replace").split("\n") if "=" in line)
    return {name: printable(value) for name, value in pairs if _NAME.fullmatch(name)}
