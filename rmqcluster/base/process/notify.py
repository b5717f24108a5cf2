"""sd_notify: the broker reports its state to the supervisor as datagrams, and the supervisor its own to systemd.

Protocol: sd_notify(3), lines of NAME=value in one datagram. RabbitMQ sends READY=1, STOPPING=1 and STATUS=….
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
PREFIX, FILE_NAME = "rmqcluster-", "notify"
VIEW_FILE_NAME = "view"
_NAME = re.compile(r"[A-Z][A-Z0-9_]{0,63}")


class NotifySocket:
    """A datagram socket in a private directory, which only this user (and root) can reach.

    Created after dropping privileges, so that it belongs to the broker's user. `directory` is where the private one is
    created (by default the system's directory for temporary files).
    """

    def __init__(self, directory: Path | None = None) -> None:
        _remove_abandoned(Path(directory or tempfile.gettempdir()))
        self._directory = Path(tempfile.mkdtemp(prefix=PREFIX, dir=directory))
        self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
        try:
            new = self.path.with_suffix(".new")  # a socket file that is not bound yet looks abandoned
            self._socket.bind(str(new))
            new.rename(self.path)
        except OSError:
            self.close()
            raise

    @property
    def path(self) -> Path:
        """The value of NOTIFY_SOCKET."""
        return self._directory / FILE_NAME

    @property
    def view_path(self) -> Path:
        """Where the broker may open a socket of its own, which is removed with this one."""
        return self._directory / VIEW_FILE_NAME

    def fileno(self) -> int:
        return self._socket.fileno()

    def read(self) -> list[dict[str, str]]:
        """The messages since the last call, one dict per datagram; never blocks.

        Oversize datagrams and lines of another form are dropped; values are one line and printable.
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
    """The systemd that started this process. Without one, it does nothing."""

    def __init__(self, environment: Mapping[str, str]) -> None:
        self._address = re.sub("^@", "\0", environment.get("NOTIFY_SOCKET", ""))  # @ marks an abstract address
        # Opened now: a later shortage of descriptors must not look like a stuck loop.
        self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)

    def alive(self, status: str) -> None:
        """The loop has turned. Never blocks; each message is complete, so the next one replaces one that is lost."""
        if self._address:
            message = f"READY=1\nWATCHDOG=1\nSTATUS={printable(status, STATUS_CHARACTERS_MAX)}"
            with suppress(OSError):
                self._socket.sendto(message.encode("utf-8", "replace"), self._address)

    def close(self) -> None:
        self._socket.close()


def _remove_abandoned(directory: Path) -> None:
    """Remove the sockets that killed supervisors of this user left there."""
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
