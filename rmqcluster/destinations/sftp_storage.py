"""Keeps a repository in a directory of an sftp server.

An object is uploaded under a temporary name, synced if the server can do that, and renamed. The protocol's own rename
refuses to replace a file, which makes it a put-if-absent.
"""

import io
import posixpath
import stat
from collections.abc import Callable
from contextlib import suppress
from typing import TypeVar

from paramiko import SFTPClient, SFTPError, SFTPFile, SSHException
from paramiko.sftp import CMD_EXTENDED

from rmqcluster.base.text import printable
from rmqcluster.destinations.patience import PATIENCE_SECONDS, CallProgress, Patience
from rmqcluster.destinations.sftp import SftpDestination
from rmqcluster.destinations.sftp_connection import SftpConnection
from rmqcluster.destinations.storage import UNFINISHED, StorageFailed, StorageFull, is_temporary, temporary_name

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

    def spare_bytes(self) -> None:
        return None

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
                if _rename(client, temporary, path):
                    return True
                if replaces:
                    client.posix_rename(temporary, path)
                else:
                    client.remove(temporary)
                return replaces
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
        client._request(CMD_EXTENDED, "fsync@openssh.com", file.handle)  # type: ignore[attr-defined]
    except OSError as error:
        if not _is_plain_failure(error) or str(error) == "Failure":  # Other servers say that they do not know it.
            raise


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
