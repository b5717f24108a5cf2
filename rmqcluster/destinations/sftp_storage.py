"""Keeps a repository in a directory of an sftp server.

An object is uploaded under a temporary name, synced if the server can do that, and then gets its name. The protocol
says that a rename replaces no file, but rclone's server does. So a put-if-absent does not rely on that.
"""

import io
import posixpath
import stat
import struct
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import TypeVar

from paramiko import Message, SFTPClient, SFTPError, SFTPFile, SSHException
from paramiko.sftp import CMD_EXTENDED

from rmqcluster.base.text import printable
from rmqcluster.destinations.patience import PATIENCE_SECONDS, CallProgress, Patience
from rmqcluster.destinations.sftp import SftpDestination
from rmqcluster.destinations.sftp_connection import SftpConnection
from rmqcluster.destinations.storage import UNFINISHED, StorageFailed, StorageFull, is_temporary, rivals, temporary_name

T = TypeVar("T")
REQUEST_BYTES = 32 * 1024  # the most that every server takes in one request


class SftpStorage:
    """See `Storage`. Creating it reads the user's key, and raises ConfigurationError if that is unusable."""

    def __init__(self, destination: SftpDestination, patience_seconds: float = PATIENCE_SECONDS) -> None:
        self._destination = destination
        self._connection = SftpConnection(destination, patience_seconds)
        self._patience = Patience(patience_seconds)

    def __str__(self) -> str:
        return str(self._destination)

    def get(self, name: str) -> bytes | None:
        def read(client: SFTPClient, _: CallProgress) -> bytes | None:
            try:
                file = client.open(self._path(name), "rb")
            except FileNotFoundError:
                return None
            with file:
                size = file.stat().st_size or 0
                if size > REQUEST_BYTES:
                    file.prefetch(size)
                content = io.BytesIO()
                while content.tell() < size and (chunk := file.read(min(REQUEST_BYTES, size - content.tell()))):
                    content.write(chunk)
            return content.getvalue()

        return self._run(f"read {name} from", read)

    def list(self, folder: str) -> dict[str, int]:
        def sizes(client: SFTPClient, _: CallProgress) -> dict[str, int]:
            try:
                entries = client.listdir_attr(self._path(folder))
            except FileNotFoundError:
                return {}
            return {
                f"{folder}/{each.filename}": each.st_size or 0 for each in entries if stat.S_ISREG(each.st_mode or 0)
            }

        return self._run("list", sizes)

    def put(self, name: str, data: bytes) -> None:
        self._write(name, data, replaces=True)

    def put_if_absent(self, name: str, data: bytes) -> bool:
        return self._write(name, data, replaces=False)

    def delete(self, name: str) -> None:
        def remove(client: SFTPClient, _: CallProgress) -> None:
            with suppress(FileNotFoundError):
                client.remove(self._path(name))

        self._run(f"delete {name} from", remove)

    def discard_unfinished(self) -> None:
        for name in self.list(UNFINISHED):
            if is_temporary(posixpath.basename(name)):
                self.delete(name)

    def spare_bytes(self) -> int | None:
        def free(client: SFTPClient, _progress: CallProgress) -> int | None:
            try:
                _, answer = _extended(client, "statvfs@openssh.com", self._destination.path)
                _, block_bytes, blocks, _, available = struct.unpack_from(">5Q", answer.get_remainder())
            except (OSError, struct.error):
                return None
            return int(block_bytes * available) if blocks else None

        return self._run("measure", free)

    def cautions(self) -> Sequence[str]:
        return ()

    def close(self) -> None:
        self._connection.close()

    def _path(self, name: str) -> str:
        return posixpath.join(self._destination.path, name)

    def _write(self, name: str, data: bytes, *, replaces: bool) -> bool:
        def write(client: SFTPClient, progress: CallProgress) -> bool:
            path, temporary = self._path(name), self._path(temporary_name(name))
            try:
                _upload(client, temporary, data, progress)
                progress.step()
                if not replaces:
                    return _claim(client, temporary, path)
                if not _rename(client, temporary, path):
                    client.posix_rename(temporary, path)
                return True
            except OSError as error:
                if not _is_plain_failure(error):
                    raise
                with suppress(OSError):
                    client.remove(temporary)
                # OpenSSH has no other answer for a full disk or a quota.
                raise StorageFull(f"{self} has not taken {name}, and is probably full. Make room there") from None

        return self._run(f"write {name} to", write)

    def _run(self, action: str, work: Callable[[SFTPClient, CallProgress], T]) -> T:
        def on_channel(progress: CallProgress) -> T:
            with self._connection.channel(progress) as client:
                return work(client, progress)

        try:
            return self._patience.run(on_channel)
        except (OSError, EOFError, SSHException, SFTPError) as error:
            self._connection.close()
            reason = printable(getattr(error, "strerror", "") or str(error) or "the connection was closed", 200)
            advice = "Check that server, and the user's rights in that directory"
            raise StorageFailed(f"cannot {action} {self}: {reason}. {advice}") from None


def _is_plain_failure(error: OSError) -> bool:
    """Tell whether this is the server's status "failure", rather than a more exact one or a broken connection."""
    return type(error) is OSError and error.errno is None and str(error) != "Socket is closed"


def _upload(client: SFTPClient, path: str, data: bytes, progress: CallProgress) -> None:
    try:
        file = client.open(path, "wb", 0)
    except FileNotFoundError:
        _create(client, posixpath.dirname(path))
        file = client.open(path, "wb", 0)
    with file:
        for start in range(0, len(data), REQUEST_BYTES):
            # paramiko collects the answers to pipelined writes, with their errors, only at a write that is not one.
            file.set_pipelined(start + REQUEST_BYTES < len(data))
            file.write(data[start : start + REQUEST_BYTES])
            progress.step()
        _sync(client, file)


def _sync(client: SFTPClient, file: SFTPFile) -> None:
    try:
        _extended(client, "fsync@openssh.com", file.handle)
    except OSError as error:
        if not _is_plain_failure(error) or str(error) == "Failure":  # Other servers say that they do not know it.
            raise


def _extended(client: SFTPClient, extension: str, *arguments: object) -> tuple[int, Message]:
    """Send a request for which paramiko has no method."""
    answer: tuple[int, Message] = client._request(CMD_EXTENDED, extension, *arguments)  # type: ignore[attr-defined]
    return answer


def _claim(client: SFTPClient, temporary: str, path: str) -> bool:
    """Give a file a name unless that is taken. Without hard links, see `rivals`."""
    _create(client, posixpath.dirname(path))
    try:
        _extended(client, "hardlink@openssh.com", temporary, path)
        is_claimed = True
    except OSError:
        is_claimed = not _exists(client, path) and _rename_alone(client, temporary, path)
    with suppress(FileNotFoundError):
        client.remove(temporary)
    return is_claimed


def _rename_alone(client: SFTPClient, temporary: str, path: str) -> bool:
    folder, own = posixpath.split(temporary)
    for name in rivals(own, client.listdir(folder)):
        with suppress(FileNotFoundError):
            client.remove(posixpath.join(folder, name))
    return not _exists(client, path) and _rename(client, temporary, path)


def _rename(client: SFTPClient, temporary: str, path: str) -> bool:
    """Rename a file. Return False if the name is taken."""
    with suppress(OSError):
        client.rename(temporary, path)
        return True
    _create(client, posixpath.dirname(path))
    try:
        client.rename(temporary, path)
    except OSError:
        if _exists(client, path):
            return False
        raise
    return True


def _exists(client: SFTPClient, path: str) -> bool:
    try:
        client.stat(path)
    except FileNotFoundError:
        return False
    return True


def _create(client: SFTPClient, directory: str) -> None:
    if directory not in ("", "/") and not _exists(client, directory):
        _create(client, posixpath.dirname(directory))
        try:
            client.mkdir(directory, 0o700)
        except OSError:
            if not _exists(client, directory):
                raise
