"""The backup file: a ZIP archive whose comment, at its very end, has the format and a SHA-256 of all bytes before.

So a file is judged whole before any of it is parsed, and `unzip` opens it without rmqcluster.
"""

import fcntl
import hashlib
import io
import json
import os
import stat
import zlib
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import asdict, dataclass
from datetime import UTC, datetime
from pathlib import Path
from typing import IO, Any
from zipfile import ZIP_DEFLATED, ZIP_STORED, BadZipFile, ZipFile

from rmqcluster.base.atomic import committing, sync_directory
from rmqcluster.base.config.private_files import BACKUP_TRAILER
from rmqcluster.base.strict_json import count_values, parse_json
from rmqcluster.base.text import printable
from rmqcluster.broker.definitions.export import BYTES_MAX, VALUES_MAX
from rmqcluster.errors import Busy, CommandFailed, OperationRefused
from rmqcluster.operate.backup.contents import Inventory, parse_contents

FORMAT = 1
MANIFEST, DEFINITIONS, REPLICAS, TASKS = "manifest.json", "definitions.json", "replicas.json", "tasks.sql"
CHUNK_BYTES = 1024 * 1024
MANIFEST_BYTES_MAX = 64 * 1024
# What a small file may expand to: a fixed amount, and so much for each packed byte. `write` packs at most 230 to 1.
_FREE_BYTES, _BYTES_PER_BYTE = 4 * 1024 * 1024, 300
_FREE_VALUES, _VALUES_PER_BYTE = 500_000, 10
_DIGITS = 64
_UNREADABLE = (BadZipFile, KeyError, TypeError, ValueError, EOFError, OverflowError, RuntimeError, zlib.error)

Sink = Callable[[bytes], object]


class UnusableBackup(OperationRefused):
    """`problem` names the file and what is wrong with it, for callers that go on without it."""

    def __init__(self, problem: str) -> None:
        super().__init__(f"refused, nothing was changed: {problem}")
        self.problem = problem


@dataclass(frozen=True, slots=True)
class Dumped:
    """The task database just before its dump. `schema` is "" if no scheduler has made its tables."""

    postgres: int  # major version
    schema: str
    tasks: int


@dataclass(frozen=True, slots=True)
class Manifest:
    at: datetime
    cluster_id: str
    rmqcluster: str
    rabbitmq: str
    database: Dumped | None
    internal_exchanges_included: bool = False  # False also where an earlier release does not say
    is_exact: bool = False  # as `Inventory.is_exact`

    def as_json(self) -> dict[str, object]:
        return asdict(self) | {"at": self.at.isoformat(timespec="seconds"), "messages_included": False}


@dataclass(frozen=True, slots=True)
class Archive:
    """An open file that has passed its checks."""

    manifest: Manifest
    contents: Inventory
    _zip: ZipFile

    def dump(self) -> Iterator[bytes]:
        try:
            yield from _unpacked(self._zip, TASKS)
        except (OSError, *_UNREADABLE) as error:
            raise CommandFailed(f"{TASKS} cannot be read from the backup: {error}") from error


class _PieceReader(io.BufferedReader):
    """zipfile reads an archive's table of contents at once, whatever its size, and makes an object of each entry."""

    def read(self, size: int | None = -1, /) -> bytes:
        if size is not None and size > CHUNK_BYTES:
            raise ValueError("its table of contents is too large")
        return super().read(size)


@contextmanager
def opened(path: Path) -> Iterator[Archive]:
    """Raises UnusableBackup for a file that is not a whole backup of a format known here."""
    with _open(path) as file:
        try:
            if _format(path, file)[1] != _digest(file):
                raise _refusal(path, "is damaged or was altered: its checksum is wrong. Use another copy")
            found = _parse(file)
        except (OSError, *_UNREADABLE) as error:
            raise _refusal(path, f"cannot be read as a backup ({printable(str(error), 200)})") from error
        yield found


def read_back(file: IO[bytes], path: Path) -> None:
    """Raises CommandFailed unless a restore could read all that `write` has written for `path`."""
    try:
        written = _parse(file)
        for _ in written.dump() if written.manifest.database else ():
            pass  # to its end, where zipfile compares the CRC
    except (CommandFailed, *_UNREADABLE) as error:
        raise CommandFailed(f"{path} was not written, as it could not be restored: {error}") from error


def previous(path: Path) -> Manifest | None:
    """Of the backup that is about to be replaced. Raises OperationRefused if another kind of file is there."""
    if not path.exists():
        return None
    if path.is_dir():
        raise _refusal(path, "is not a regular file. To write dated backups into this directory, add: --keep N")
    with _open(path) as file:
        if not file.read(1):
            return None  # as mktemp leaves it
        try:
            _format(path, file)
            with ZipFile(file) as packed:
                return _manifest(packed)
        except (OperationRefused, OSError, *_UNREADABLE) as error:
            words = "exists and is not a backup that this version reads. Move it away, or choose another name"
            raise _refusal(path, words) from error


def write(file: IO[bytes], manifest: Manifest, contents: Inventory, dump: Callable[[Sink], None] | None) -> None:
    """`dump` passes the database on piece by piece. Raises OSError."""
    documents = {MANIFEST: manifest.as_json(), DEFINITIONS: contents.definitions, REPLICAS: contents.queue_rows()}
    with ZipFile(file, "w", ZIP_DEFLATED, compresslevel=1) as packed:
        packed.comment = b"rmqcluster backup format %d sha256 " % FORMAT + b"0" * _DIGITS
        for name, document in documents.items():
            packed.writestr(name, json.dumps(document, indent=1))
        if dump is not None:
            with packed.open(TASKS, "w", force_zip64=True) as member:
                dump(member.write)
    digest = _digest(file)
    file.seek(-_DIGITS, os.SEEK_END)
    file.write(digest)


@contextmanager
def replacing(
    path: Path, destination: Callable[[], Path] | None = None, *, shown: Path | None = None
) -> Iterator[IO[bytes]]:
    """A file of mode 0600 that becomes `path` if the block succeeds. Raises Busy and CommandFailed.

    `destination` is asked after the block, and may name another file of that directory instead. Errors name `shown`.
    The temporary name is fixed: it is the lock between two runs, and the next run uses up what a killed one has left.
    """
    temporary = path.with_name(f".{path.name}.new")
    try:
        with os.fdopen(os.open(temporary, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW, 0o600), "r+b") as file:
            _claim(file, temporary, shown or path)
            with committing(file, temporary, destination or (lambda: path)):
                os.fchmod(file.fileno(), 0o600)
                file.truncate()
                yield file
        sync_directory(path.parent)
    except OSError as error:
        raise CommandFailed(f"{shown or path} cannot be written: {error.strerror or error}") from error


def _claim(file: IO[bytes], temporary: Path, path: Path) -> None:
    found = os.fstat(file.fileno())
    try:
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        is_mine = os.path.samestat(found, temporary.lstat())  # else the other run has just renamed it
    except (BlockingIOError, FileNotFoundError):
        is_mine = False
    if not is_mine:
        raise Busy(f"another backup is being written to {path}. Wait for its end")
    if not stat.S_ISREG(found.st_mode) or found.st_nlink > 1 or (found.st_uid != os.geteuid() and found.st_mode & 0o77):
        raise _refusal(temporary, "is in the way, and is not of an earlier backup. Remove it")


def _open(path: Path) -> IO[bytes]:
    try:
        if not stat.S_ISREG(path.stat().st_mode):
            raise _refusal(path, "is not a regular file")
        return _PieceReader(io.FileIO(path))
    except OSError as error:
        raise _refusal(path, f"cannot be read: {error.strerror}") from error


def _format(path: Path, file: IO[bytes]) -> tuple[int, bytes]:
    """The format and the checksum that the file claims."""
    file.seek(max(0, file.seek(0, os.SEEK_END) - 2 * _DIGITS))
    found = BACKUP_TRAILER.search(file.read())
    if found is None:
        raise _refusal(path, "is truncated, or not a backup of rmqcluster: it does not end with a checksum")
    if int(found[1]) > FORMAT:
        raise _refusal(path, f"has format {int(found[1])}, and this version reads up to {FORMAT}. Update rmqcluster")
    return int(found[1]), found[2]


def _digest(file: IO[bytes]) -> bytes:
    left, digest = file.seek(0, os.SEEK_END) - _DIGITS, hashlib.sha256()
    file.seek(0)
    while chunk := file.read(min(left, CHUNK_BYTES)):
        digest.update(chunk)
        left -= len(chunk)
    return digest.hexdigest().encode()


def _parse(file: IO[bytes]) -> Archive:
    packed = ZipFile(file)
    manifest = _manifest(packed)
    documents = {"definitions": _json(packed, DEFINITIONS, BYTES_MAX), "queues": _json(packed, REPLICAS, BYTES_MAX)}
    included = {"internal_exchanges_included": manifest.internal_exchanges_included, "is_exact": manifest.is_exact}
    contents = parse_contents(documents | included)
    if manifest.database:
        next(_unpacked(packed, TASKS), None)
    return Archive(manifest, contents, packed)


def _unpacked(packed: ZipFile, name: str) -> Iterator[bytes]:
    """Never more than a chunk at a time, which zipfile ensures for these two methods only."""
    if packed.getinfo(name).compress_type not in (ZIP_STORED, ZIP_DEFLATED):
        raise ValueError(f"{name} is packed by an unknown method")
    with packed.open(name) as member:
        while chunk := member.read(CHUNK_BYTES):
            yield chunk


def _json(packed: ZipFile, name: str, bytes_max: int) -> Any:
    entry = packed.getinfo(name)
    packed_bytes = min(entry.compress_size, packed.start_dir)  # the entry may claim more than the file has
    bytes_max = min(bytes_max, _FREE_BYTES + _BYTES_PER_BYTE * packed_bytes)
    if entry.file_size > bytes_max:
        raise ValueError(f"{name} is too large: it expands to {entry.file_size:,} bytes; the limit is {bytes_max:,}")
    values_max = min(VALUES_MAX, _FREE_VALUES + _VALUES_PER_BYTE * packed_bytes)
    if sum(map(count_values, _unpacked(packed, name))) > values_max:
        raise ValueError(f"{name} is too large: it has more than {values_max:,} values")
    return parse_json(b"".join(_unpacked(packed, name)))


def _manifest(packed: ZipFile) -> Manifest:
    found = _json(packed, MANIFEST, MANIFEST_BYTES_MAX)
    at, database = datetime.fromisoformat(found["at"]), found["database"]
    if at.tzinfo is None:
        raise ValueError("its time has no zone")
    texts = (printable(str(found[name]), 100) for name in ("cluster_id", "rmqcluster", "rabbitmq"))
    cluster_id, version, rabbitmq = texts
    if database is not None:
        database = Dumped(int(database["postgres"]), printable(str(database["schema"]), 40), int(database["tasks"]))
    included = found.get("internal_exchanges_included") is True
    return Manifest(
        at.astimezone(UTC), cluster_id, version, rabbitmq, database, included, found.get("is_exact") is True
    )


def _refusal(path: Path, words: str) -> UnusableBackup:
    return UnusableBackup(f"{path} {words}")
