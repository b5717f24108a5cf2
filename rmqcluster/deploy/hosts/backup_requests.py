"""The part of `Machine` that installs the backup service, and reads and moves its restore points."""

import io
import os
import sys
import tempfile
import zipfile
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path, PurePosixPath

from rmqcluster.base.atomic import delete, sync_directory, sync_file, write_file
from rmqcluster.base.config import table
from rmqcluster.base.process import programs
from rmqcluster.base.text import printable
from rmqcluster.deploy.hosts import layout
from rmqcluster.deploy.hosts.facts import FileSet
from rmqcluster.deploy.hosts.host_files import HostFiles
from rmqcluster.destinations.registry import KEY_FILES
from rmqcluster.errors import ConfigurationError, NotRunning

PROGRAM_SECONDS = 300.0
LOG_LINES = 10
_DESTINATION_CHECK = "rmqcluster.backups.destination_check"
_IMPORT = "import sys; sys.path.insert(0, sys.argv[1]); [__import__(name) for name in sys.argv[2:]]"


class BackupRequests(HostFiles):
    """A *repository* is the directory of the local points, or one that BACKUP_TO names."""

    def has_libraries(self, name: str) -> bool:
        return self._path(layout.RELEASES / name).is_dir()

    def install_libraries(self, name: str, archives: Sequence[bytes], modules: Sequence[str]) -> None:
        """Unpack zip files into a directory beside the releases, which appears only once `modules` load from it."""
        target = self._path(layout.RELEASES / name)
        target.parent.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(prefix=".", dir=target.parent) as scratch:
            unpacked = Path(scratch, "libraries")
            for content in archives:
                with zipfile.ZipFile(io.BytesIO(content)) as archive:
                    archive.extractall(unpacked)
            # This also writes their byte code, which the service may not do.
            result = programs.run([sys.executable, "-I", "-S", "-c", _IMPORT, str(unpacked), *modules], PROGRAM_SECONDS)
            if result.code:
                raise ConfigurationError(f"the libraries do not run with {sys.executable}: {_last_line(result)}")
            for path in unpacked.rglob("*"):
                (sync_directory if path.is_dir() else sync_file)(path)
            if not target.exists():
                unpacked.rename(target)

    def try_destination(self, python_path: Sequence[str], settings: Mapping[str, str], key: bytes) -> None:
        """Raise ConfigurationError unless this host can read from the destination in these settings."""
        directories = os.pathsep.join(str(self._path(PurePosixPath(directory))) for directory in python_path)
        with tempfile.NamedTemporaryFile(prefix="rmqcluster-up-", dir=self._root / "run", buffering=0) as key_file:
            key_file.write(key)
            variables = {**settings, **dict.fromkeys(KEY_FILES, key_file.name), "PYTHONPATH": directories}
            argv = [sys.executable, "-s", "-P", "-m", _DESTINATION_CHECK]
            result = programs.run(argv, PROGRAM_SECONDS, env=layout.ENVIRONMENT | variables)
        if result.code:
            raise ConfigurationError(f"it cannot use {table.BACKUP_TO.name}: {_last_line(result)}")

    def store_sealed(self, content: bytes, fingerprint: str) -> None:
        """Replace the sealed directory. The service reads it for each point, so it needs no restart."""
        self._add_user()
        self._write(layout.SEALED_DIRECTORY, content, 0o640, self._group_of(layout.BACKUP_USER))
        self._write(layout.SEALED_FINGERPRINT, fingerprint.encode())

    def deploy_backups(self, files: FileSet, repository: str) -> None:
        """Start or restart the service with these files, and wait until it has accepted its settings."""
        self._add_user()
        if repository:
            self._prepare(repository)
        self._systemd.stop(layout.BACKUP_UNIT)
        self._replace(layout.BACKUP_FILES, files, -1)
        self._systemd.start(layout.BACKUP_UNIT)
        if not self._systemd.states(layout.BACKUP_UNIT)[0].runs:
            entries = self._systemd.journal(layout.BACKUP_UNIT, LOG_LINES, 0, "")
            log = "".join(f"\n  | {printable(entry['text'], 400)}" for entry in entries)
            raise NotRunning(f"it does not start. Correct what its log names:{log}")

    def remove_backups(self) -> None:
        """Stop the service, and delete its files. The local points stay."""
        if self._path(layout.BACKUP_HOME).exists() or self._read(layout.BACKUP_FILES):
            self.stop(layout.BACKUP_UNIT)
            self._replace(layout.BACKUP_FILES, {}, -1)
            delete(self._path(layout.BACKUP_HOME))
            self._systemd.reload()

    def list_points(self, repository: str, folder: str) -> dict[str, int]:
        """Return the size of each object in a repository's folder, by its full name."""
        sizes = {}
        with self._as_owner_of(repository) as top, suppress(FileNotFoundError):
            for path in (top / folder).iterdir():
                with suppress(FileNotFoundError):  # it has just expired
                    if path.is_file():
                        sizes[f"{folder}/{path.name}"] = path.stat().st_size
        return sizes

    def read_point(self, repository: str, name: str) -> bytes | None:
        """Return the content of an object in a repository, or None if there is no such object."""
        with self._as_owner_of(repository) as top, suppress(FileNotFoundError):
            return (top / name).read_bytes()
        return None

    def local_points(self) -> list[str]:
        """Return the names of all objects of the local points."""
        with self._as_owner_of(str(layout.LOCAL_POINTS)) as top:
            return sorted(path.relative_to(top).as_posix() for path in top.rglob("*") if path.is_file())

    def receive_point(self, name: str, content: bytes) -> None:
        """Store an object of another host's local points, aside until `accept_points`."""
        if ".." in PurePosixPath(name).parts or name.startswith("/"):
            raise ConfigurationError(f"{printable(name, 200)} is not the name of an object")
        path = self._path(layout.ARRIVING_POINTS / name)
        path.parent.mkdir(parents=True, exist_ok=True)
        write_file(path, content)

    def accept_points(self) -> None:
        """Make the received objects the local points. systemd gives them to the service's user at its next start."""
        self._systemd.stop(layout.BACKUP_UNIT)
        points = self._path(layout.LOCAL_POINTS)
        delete(points)
        self._path(layout.ARRIVING_POINTS).rename(points)
        sync_directory(points.parent)

    def _add_user(self) -> None:
        self._systemd.add_user(layout.BACKUP_USER, layout.BACKUP_USER_ID)

    def _prepare(self, repository: str) -> None:
        """Give a new or empty directory to the service's user. Raises ConfigurationError unless that can write it."""
        path = self._path(PurePosixPath(repository))
        owner = (self._user_id(layout.BACKUP_USER), self._group_of(layout.BACKUP_USER))
        with suppress(OSError):  # a file server may refuse root, and accept the user
            path.mkdir(0o700, exist_ok=True)  # without parents: if one is missing, so is probably a mount
            if not any(entry.name != "lost+found" for entry in path.iterdir()):
                os.chown(path, *owner)
        try:
            with _acting_as(*owner), tempfile.TemporaryFile(dir=path):
                pass
        except OSError as error:
            raise ConfigurationError(
                f"the user {layout.BACKUP_USER} (ID {owner[0]}) cannot write to {repository}: {error.strerror}. "
                "Mount or create that directory, and give it to that user"
            ) from error

    @contextmanager
    def _as_owner_of(self, repository: str) -> Iterator[Path]:
        """Yield a repository's path. A file server may refuse root, and a link in it must lead to nothing of root's."""
        path = self._path(PurePosixPath(repository))
        owner = (os.geteuid(), os.getegid())
        with suppress(FileNotFoundError):
            owner = (path.stat().st_uid, path.stat().st_gid)
        with _acting_as(*owner):
            yield path


def _last_line(result: programs.Completed) -> str:
    return printable(result.err.strip().rpartition("\n")[2], 400)


@contextmanager
def _acting_as(user: int, group: int) -> Iterator[None]:
    own_user, own_group = os.geteuid(), os.getegid()
    try:
        os.setegid(group)
        os.seteuid(user)
        yield
    finally:
        os.seteuid(own_user)
        os.setegid(own_group)
