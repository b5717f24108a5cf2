"""Gathers the files of a cluster's directory that blank hosts need, and writes them into a new directory.

Only files that the platform names are taken, so backups and unrelated files never are. One from outside the directory
gets a place in its folder `outside-files`, so that writing the files back touches nothing elsewhere.
"""

import hashlib
import os
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path, PurePosixPath

from rmqcluster.base import atomic
from rmqcluster.base.config import env_file, files, private_files, table
from rmqcluster.base.config.private_files import Private
from rmqcluster.base.text import printable
from rmqcluster.deploy.backups.keys import KEY_FILE, POINTS_KEY_FILE, BackupKey
from rmqcluster.errors import CommandFailed, ConfigurationError, OperationRefused

ENV = ".env"
OUTSIDE = "outside-files"
# While a directory has one of these files, its stack is deployed without the user's own services.
RESTORE_MARK = ".restore-unfinished"
STANDBY_MARK = ".standby"
SERVER_ADDRESSES = (table.REDIS_URL, table.REDIS_HOST, table.DATABASE_URL, table.POSTGRES_HOST)
FILE_BYTES_MAX = 64 * files.MIB
IN_FOLDER_BYTES_MAX = files.MIB  # far more than a certificate or a secret has


@dataclass(frozen=True, slots=True)
class SavedFile:
    content: bytes = field(repr=False)
    is_public: bool = False  # whether other users may read it, as a container has to read the CAs


@dataclass(frozen=True, slots=True)
class ClusterFiles:
    """Files by their relative paths, with `.env` among them. `left_out` has a sentence for each that is missing."""

    files: Mapping[str, SavedFile]
    left_out: tuple[str, ...] = field(default=(), compare=False)

    @property
    def settings(self) -> dict[str, str]:
        """The variables to which `.env` gives a value."""
        return {name: value for name, value in env_file.parse(self.files[ENV].content, ENV).values.items() if value}

    @property
    def checksum(self) -> str:
        digests = sorted((name, hashlib.sha256(file.content).hexdigest()) for name, file in self.files.items())
        return hashlib.sha256(repr(digests).encode()).hexdigest()

    def with_settings(self, values: Mapping[str, str]) -> "ClusterFiles":
        """Return the files with these variables set in `.env`. An empty value unsets one. Raises ConfigurationError."""
        present = self.settings
        changed = {name: value for name, value in values.items() if present.get(name, "") != value}
        if not changed:
            return self
        content = env_file.with_values(self.files[ENV].content, ENV, changed)
        return replace(self, files={**self.files, ENV: SavedFile(content)})

    def conflicts(self, directory: Path) -> list[str]:
        """Return the files that could not be written into `directory` without replacing something, or leaving it."""
        return [name for name, file in sorted(self.files.items()) if _is_in_the_way(directory, name, file)]

    def write(self, directory: Path) -> None:
        """Write the files that `directory` lacks. `.env` comes last, so that half a directory is not deployed.

        Raises OperationRefused, before any change, if there are `conflicts`. Raises CommandFailed if writing fails.
        """
        if names := self.conflicts(directory):
            raise OperationRefused(
                f"refused, nothing was changed: {directory} has another {printable(', '.join(names), 400)} than the "
                "saved cluster. Use an empty directory"
            )
        try:
            for name in sorted(self.files, key=lambda name: name == ENV):
                if not (path := directory / name).exists():
                    for folder in reversed(PurePosixPath(name).parents):
                        (directory / folder).mkdir(mode=0o700, parents=True, exist_ok=True)
                    atomic.write_file(path, self.files[name].content, 0o644 if self.files[name].is_public else 0o600)
        except OSError as error:
            raise CommandFailed(
                f"the cluster's files cannot be written into {directory}: {error.strerror}. Fix that, and try again"
            ) from error


def gather(
    directory: Path,
    dotenv: Path,
    key: BackupKey,
    *,
    paths: Iterable[Path | str],
    settings: Mapping[str, str] | None = None,
    path_settings: Iterable[str] = (),
    derived: Path | None = None,
) -> ClusterFiles:
    """Read `dotenv`, and those of the files and folders in `paths` that exist. Raises ConfigurationError for `dotenv`.

    `settings` are in effect although `dotenv` may not have them, and are written into its copy. The variables in
    `path_settings` name further paths, and are corrected in that copy if they would not lead there on another host.
    A file that contains `key` is never taken. Neither is `derived`, which `up` writes again when it ends.
    """
    gathered = ClusterFiles({ENV: SavedFile(files.read_bytes(dotenv, env_file.BYTES_MAX))}).with_settings(
        settings or {}
    )
    values = gathered.settings
    sources = {_place(directory, directory / path): directory / path for path in paths}
    for variable in (name for name in path_settings if name in values):
        source = directory / os.path.expanduser(values[variable])  # noqa: PTH111 - pathlib's can raise
        place = _place(directory, source, variable)
        sources[place] = source
        if os.path.normpath(values[variable]) != place:
            gathered = gathered.with_settings({variable: place})
    saved = {}
    left_out = []
    for name, source, limit in _files_of(sources):
        if source == derived:
            continue
        try:
            file = _read(source, limit)
        except ConfigurationError as error:
            left_out.append(str(error))
            continue
        if file and key.identity.value.encode() not in file.content and name not in (KEY_FILE, POINTS_KEY_FILE):
            saved[name] = file
    return ClusterFiles(saved | dict(gathered.files), tuple(left_out))


def _place(directory: Path, source: Path, variable: str = "") -> str:
    """Return the relative path under which a file or folder is saved."""
    path, root = (Path(os.path.abspath(each)) for each in (source, directory))  # noqa: PTH100 - links stay as they are
    if root in path.parents:
        return path.relative_to(root).as_posix()
    return f"{OUTSIDE}/{variable.lower()}/{path.name}" if variable else f"{OUTSIDE}{path.as_posix()}"


def _files_of(sources: Mapping[str, Path]) -> Iterator[tuple[str, Path, int]]:
    """Yield the place, the path and the size limit of each file. Folders within a folder are not entered."""
    for place, source in sorted(sources.items()):
        if os.path.isdir(source) and os.access(source, os.R_OK | os.X_OK):  # noqa: PTH112 - pathlib's can raise
            for path in sorted(source.iterdir()):
                if path.is_file() and not path.match(".*.new"):  # the latter is what a killed command was writing
                    yield f"{place}/{path.name}", path, IN_FOLDER_BYTES_MAX
        elif os.path.lexists(source):
            yield place, source, FILE_BYTES_MAX


def _read(path: Path, limit_bytes: int) -> SavedFile | None:
    """Read a file, or return None for a backup. Raises ConfigurationError."""
    try:
        if path.is_file() and private_files.kind(path) is Private.BACKUP:
            return None
        return SavedFile(files.read_bytes(path, limit_bytes), is_public=bool(path.stat().st_mode & 0o004))
    except OSError as error:
        raise ConfigurationError(f"{printable(str(path), 400)} cannot be read ({error.strerror})") from error


def _is_in_the_way(directory: Path, name: str, file: SavedFile) -> bool:
    path = directory / name
    folders = [directory / folder for folder in PurePosixPath(name).parents[:-1]]
    try:
        if any(folder.is_symlink() or (folder.exists() and not folder.is_dir()) for folder in folders):
            return True
        return os.path.lexists(path) and files.read_bytes(path, FILE_BYTES_MAX) != file.content
    except (ConfigurationError, OSError):
        return True
