"""Reads and writes the backup file, which is a ZIP archive.

The archive's comment, at the very end of the file, holds the format number and a SHA-256 of all bytes before the
checksum. So a file is verified as a whole before any of it is parsed, and `unzip` can still open it without rmqcluster.
An encrypted backup is such an archive inside an envelope (`envelope.py`), and the envelope has the comment.
"""

import hashlib
import io
import json
import os
import stat
import zlib
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from pathlib import Path
from typing import IO, Any
from zipfile import ZIP_DEFLATED, ZIP_STORED, BadZipFile, ZipFile, ZipInfo

from rmqcluster.backups.model.batches import Batch, SavedQueue, count_messages, parse_index, read_batches
from rmqcluster.backups.model.blob import Sink
from rmqcluster.backups.model.contents import Inventory, parse_contents
from rmqcluster.backups.model.losses import LossRecord
from rmqcluster.backups.model.manifest import Dumped, Manifest
from rmqcluster.backups.storing.files import envelope
from rmqcluster.base.config.private_files import BACKUP_TRAILER
from rmqcluster.base.strict_json import count_values, parse_json
from rmqcluster.base.text import printable
from rmqcluster.broker.definitions.export import BYTES_MAX, VALUES_MAX
from rmqcluster.deploy.backups.keys import KEY_FILE, BackupKey
from rmqcluster.errors import CommandFailed, OperationRefused

FORMAT = 1
# A backup with messages has a format of its own, so that an earlier release neither ignores them nor deletes it.
MESSAGES_FORMAT = 2
ENCRYPTED_FORMAT = 3
# The files in the archive.
MANIFEST = "manifest.json"
DEFINITIONS = "definitions.json"
REPLICAS = "replicas.json"
TASKS = "tasks.sql"
MESSAGES = "messages.bin"  # see `batches.py`
MESSAGE_INDEX = "messages.json"
LOSSES = "losses.json"  # the purges and deletions that were known when its messages had been read
DIRECTORY = "directory.age"  # the cluster's directory, sealed with a key of its own
CHUNK_BYTES = 1024 * 1024
MANIFEST_BYTES_MAX = 64 * 1024
# These limits guard against ZIP bombs. A JSON file may expand to a fixed number of bytes and values, plus an
# allowance for each compressed byte. `write` compresses by at most 230 to 1.
_FREE_BYTES = 4 * 1024 * 1024
_BYTES_PER_BYTE = 300
_FREE_VALUES = 500_000
_VALUES_PER_BYTE = 10
_BYTES_PER_CONTENTS_BYTE = 10_000  # An envelope's table of contents grows with it, by under 100 bytes a piece.
_DIGITS = 64  # of the checksum, in hexadecimal
_UNREADABLE = (BadZipFile, KeyError, TypeError, ValueError, EOFError, OverflowError, RuntimeError, zlib.error)


class UnusableBackup(OperationRefused):
    """A file cannot be used as a backup.

    `problem` names the file and what is wrong with it, for callers that carry on without that file.
    """

    def __init__(self, problem: str) -> None:
        super().__init__(f"refused, nothing was changed: {problem}")
        self.problem = problem


class LockedBackup(UnusableBackup):
    """A backup is encrypted with a key that is not at hand. `cluster_id` is what its label claims."""

    def __init__(self, problem: str, cluster_id: str) -> None:
        super().__init__(problem)
        self.cluster_id = cluster_id


@dataclass(frozen=True, slots=True)
class Archive:
    """An open backup file that has passed its checks."""

    manifest: Manifest
    contents: Inventory
    _zip: ZipFile
    saved_queues: tuple[SavedQueue, ...] | None = None  # the index of its messages; None if it has none
    checksum: str = ""
    is_encrypted: bool = False
    loss_record: LossRecord = field(default_factory=LossRecord)

    @property
    def directory(self) -> bytes | None:
        """The cluster's sealed directory, or None if the backup has none. Raises CommandFailed."""
        if not self.is_encrypted or DIRECTORY not in self._zip.namelist():
            return None
        try:
            return b"".join(_unpacked(self._zip, DIRECTORY))
        except (OSError, *_UNREADABLE) as error:
            raise CommandFailed(f"{DIRECTORY} cannot be read from the backup: {error}") from error

    def exists(self) -> bool:
        """An open file can be read to its end, even if it is deleted."""
        return True

    def batches(self, queues: Collection[int] | None = None) -> Iterator[Batch]:
        """Yield the batches of all queues, or of those with these numbers. Raises CommandFailed for a damaged one."""
        try:
            yield from (batch for batch in self._batches() if queues is None or batch.queue in queues)
        except (OSError, *_UNREADABLE) as error:
            raise CommandFailed(f"{MESSAGES} cannot be read from the backup: {error}") from error

    def count_messages(self) -> list[int]:
        """Check every batch, and return each saved queue's number of messages. Raises UnusableBackup."""
        try:
            return count_messages(self._batches(), self.saved_queues or ())
        except (OSError, *_UNREADABLE) as error:
            raise UnusableBackup(f"the backup's messages cannot be read ({printable(str(error), 200)})") from error

    def _batches(self) -> Iterator[Batch]:
        if self._zip.getinfo(MESSAGES).compress_type != ZIP_STORED:
            raise ValueError(f"{MESSAGES} is packed")
        with self._zip.open(MESSAGES) as member:

            def read(size: int) -> bytes:
                return b"".join(member.read(min(CHUNK_BYTES, size - start)) for start in range(0, size, CHUNK_BYTES))

            yield from read_batches(read)

    def dump(self) -> Iterator[bytes]:
        """Yield the SQL dump of the task database in chunks. Raises CommandFailed if it cannot be read."""
        try:
            yield from _unpacked(self._zip, TASKS)
        except (OSError, *_UNREADABLE) as error:
            raise CommandFailed(f"{TASKS} cannot be read from the backup: {error}") from error


@dataclass(frozen=True, slots=True)
class Predecessor:
    """The backup that a new one is about to replace."""

    manifest: Manifest
    saved_queues: tuple[SavedQueue, ...] | None


class _ChunkReader(io.BufferedReader):
    """A file that refuses any read much larger than a chunk.

    zipfile reads an archive's table of contents in one call, whatever its size, and creates an object for each entry. A
    huge table would exhaust the memory.
    """

    def __init__(self, raw: io.RawIOBase) -> None:
        super().__init__(raw)
        self._bytes_max = CHUNK_BYTES + self.seek(0, os.SEEK_END) // _BYTES_PER_CONTENTS_BYTE
        self.seek(0)

    def read(self, size: int | None = -1, /) -> bytes:
        if size is not None and size > self._bytes_max:
            raise ValueError("its table of contents is too large")
        return super().read(size)


@contextmanager
def opened(path: Path, key: BackupKey | None = None) -> Iterator[Archive]:
    """Verify the backup at `path`, and keep it open for the block.

    Raises UnusableBackup unless the file is an intact backup in a format that this release knows, and either is not
    encrypted or opens with `key`.
    """
    with _open(path) as file:
        try:
            number, checksum = _format(path, file)
            if checksum != _digest(file):
                raise _refusal(path, "is damaged or was altered: its checksum is wrong. Use another copy")
            parsed = _parse(_plain(path, file, key))
            backup = replace(parsed, checksum=checksum.decode(), is_encrypted=number == ENCRYPTED_FORMAT)
        except (OSError, *_UNREADABLE) as error:
            raise _refusal(path, f"cannot be read as a backup ({printable(str(error), 200)})") from error
        yield backup


def read_back(file: IO[bytes], path: Path, key: BackupKey | None) -> None:
    """Check that a restore could read everything that `write` has written to `file`.

    Raises CommandFailed if not. `path` is the name to show in that error.
    """
    try:
        backup = _parse(_plain(path, file, key))
        for _ in backup.dump() if backup.manifest.database else ():
            pass  # Read to the end, where zipfile checks the CRC.
        if backup.saved_queues is not None:
            count_messages(backup.batches(), backup.saved_queues)
    except (CommandFailed, *_UNREADABLE) as error:
        raise CommandFailed(f"{path} was not written, as it could not be restored: {error}") from error


def previous(path: Path, key: BackupKey | None) -> Predecessor | None:
    """Describe the backup that is about to be replaced, or return None if the file is missing or empty.

    Raises OperationRefused if something other than a backup is at `path`, or one that `key` does not open.
    """
    if not path.exists():
        return None
    if path.is_dir():
        raise _refusal(path, "is not a regular file. To write dated backups into this directory, add: --keep N")
    with _open(path) as file:
        if not file.read(1):
            return None  # An empty file, such as mktemp creates, may be replaced.
        try:
            zip_file = _plain(path, file, key)
            manifest = _manifest(zip_file)
            return Predecessor(manifest, _index(zip_file, manifest))
        except (OperationRefused, OSError, *_UNREADABLE) as error:
            what = "is not a backup that this version reads"
            what = "is encrypted with a key that is not here" if isinstance(error, LockedBackup) else what
            raise _refusal(path, f"exists and {what}. Move it away, or choose another name") from error


def write(
    file: IO[bytes],
    manifest: Manifest,
    contents: Inventory,
    dump: Callable[[Sink], None] | None,
    save_messages: Callable[[Sink], Sequence[SavedQueue]] | None = None,
    *,
    key: BackupKey | None = None,
    sealed_directory: bytes | None = None,
    loss_record: Callable[[Sequence[SavedQueue]], LossRecord] = lambda _: LossRecord(),
) -> Sequence[SavedQueue] | None:
    """Write a backup, including its checksum, to `file`. Return the index of its messages, if it has one.

    `dump` is called with a function to which it passes the database's dump, chunk by chunk. It is None for a backup
    without the task database. `save_messages` does the same for the batches of messages, and returns their index.
    With a `key`, only ciphertext reaches the file. Raises OSError.
    """
    index = None
    documents = {MANIFEST: manifest.as_json(), DEFINITIONS: contents.definitions, REPLICAS: contents.queue_rows()}
    with _new_zip(file, manifest, key) as zip_file:
        for name, document in documents.items():
            zip_file.writestr(name, json.dumps(document, indent=1))
        if sealed_directory is not None:
            zip_file.writestr(DIRECTORY, sealed_directory, ZIP_STORED)
        if dump is not None:
            with zip_file.open(TASKS, "w", force_zip64=True) as member:
                dump(member.write)
        if save_messages is not None:
            # They are not compressed, which would be slower than reading them.
            with zip_file.open(ZipInfo(MESSAGES, manifest.at.timetuple()[:6]), "w", force_zip64=True) as member:
                index = save_messages(member.write)
            zip_file.writestr(MESSAGE_INDEX, json.dumps([queue.as_json() for queue in index], indent=1))
            zip_file.writestr(LOSSES, json.dumps(loss_record(index).as_json(), indent=1))
    digest = _digest(file)
    file.seek(-_DIGITS, os.SEEK_END)
    file.write(digest)
    return index


@contextmanager
def _new_zip(file: IO[bytes], manifest: Manifest, key: BackupKey | None) -> Iterator[ZipFile]:
    """Yield the archive that gets a backup's files. After the block, `file` ends with room for the checksum."""
    number = ENCRYPTED_FORMAT if key else MESSAGES_FORMAT if manifest.messages_included else FORMAT
    with ZipFile(file, "w", ZIP_STORED if key else ZIP_DEFLATED, compresslevel=1) as outer:
        outer.comment = b"rmqcluster backup format %d sha256 " % number + b"0" * _DIGITS
        if key is None:
            yield outer
            return
        pieces = envelope.PieceWriter(outer, key, manifest.cluster_id)
        with ZipFile(pieces, "w", ZIP_DEFLATED, compresslevel=1) as inner:
            yield inner
        pieces.finish()


def _open(path: Path) -> IO[bytes]:
    try:
        if not stat.S_ISREG(path.stat().st_mode):
            raise _refusal(path, "is not a regular file")
        return _ChunkReader(io.FileIO(path))
    except OSError as error:
        raise _refusal(path, f"cannot be read: {error.strerror}") from error


def _format(path: Path, file: IO[bytes]) -> tuple[int, bytes]:
    """Return the format number and the checksum that are written at the end of the file."""
    file.seek(max(0, file.seek(0, os.SEEK_END) - 2 * _DIGITS))
    trailer = BACKUP_TRAILER.search(file.read())
    if trailer is None:
        raise _refusal(path, "is truncated, or not a backup of rmqcluster: it does not end with a checksum")
    if (number := int(trailer[1])) > ENCRYPTED_FORMAT:
        raise _refusal(path, f"has format {number}, and this version reads up to {ENCRYPTED_FORMAT}. Update rmqcluster")
    return number, trailer[2]


def _digest(file: IO[bytes]) -> bytes:
    """Return the SHA-256, in hexadecimal, of the whole file except the checksum at its end."""
    bytes_left = file.seek(0, os.SEEK_END) - _DIGITS
    digest = hashlib.sha256()
    file.seek(0)
    while chunk := file.read(min(bytes_left, CHUNK_BYTES)):
        digest.update(chunk)
        bytes_left -= len(chunk)
    return digest.hexdigest().encode()


def _plain(path: Path, file: IO[bytes], key: BackupKey | None) -> ZipFile:
    """Return the archive that has the backup's files: `file` itself, or the content of its envelope."""
    number, _ = _format(path, file)
    outer = ZipFile(file)
    if number != ENCRYPTED_FORMAT:
        return outer
    label = envelope.read_label(outer)
    if key is None or key.fingerprint != label.key:
        problem = "is encrypted, and no key is here" if key is None else "is encrypted with another key"
        raise LockedBackup(f"{path} {problem}. To restore it, give its {KEY_FILE} with --key", label.cluster_id)
    return ZipFile(_ChunkReader(envelope.PieceReader(outer, key)))


def _parse(zip_file: ZipFile) -> Archive:
    """Read the manifest and the definitions, and check that the database's dump can be opened."""
    manifest = _manifest(zip_file)
    documents = {"definitions": _json(zip_file, DEFINITIONS, BYTES_MAX), "queues": _json(zip_file, REPLICAS, BYTES_MAX)}
    flags = {"internal_exchanges_included": manifest.internal_exchanges_included, "is_exact": manifest.is_exact}
    contents = parse_contents(documents | flags)
    if manifest.database:
        next(_unpacked(zip_file, TASKS), None)
    backup = Archive(manifest, contents, zip_file, _index(zip_file, manifest))
    if LOSSES not in zip_file.namelist():
        return backup
    return replace(backup, loss_record=LossRecord.from_json(_json(zip_file, LOSSES, BYTES_MAX)))


def _index(zip_file: ZipFile, manifest: Manifest) -> tuple[SavedQueue, ...] | None:
    return parse_index(_json(zip_file, MESSAGE_INDEX, BYTES_MAX)) if manifest.messages_included else None


def _unpacked(zip_file: ZipFile, name: str) -> Iterator[bytes]:
    """Yield the content of one file in the archive, a chunk at a time.

    Only two compression methods are accepted, because for the others zipfile does not limit how much it decompresses at
    once.
    """
    if zip_file.getinfo(name).compress_type not in (ZIP_STORED, ZIP_DEFLATED):
        raise ValueError(f"{name} is packed by an unknown method")
    with zip_file.open(name) as member:
        while chunk := member.read(CHUNK_BYTES):
            yield chunk


def _json(zip_file: ZipFile, name: str, bytes_max: int) -> Any:
    """Parse a JSON file in the archive. Raises ValueError if it expands to too many bytes or values."""
    entry = zip_file.getinfo(name)
    packed_bytes = min(entry.compress_size, zip_file.start_dir)  # The entry may claim more bytes than the archive has.
    bytes_max = min(bytes_max, _FREE_BYTES + _BYTES_PER_BYTE * packed_bytes)
    if entry.file_size > bytes_max:
        raise ValueError(f"{name} is too large: it expands to {entry.file_size:,} bytes; the limit is {bytes_max:,}")
    values_max = min(VALUES_MAX, _FREE_VALUES + _VALUES_PER_BYTE * packed_bytes)
    if sum(map(count_values, _unpacked(zip_file, name))) > values_max:
        raise ValueError(f"{name} is too large: it has more than {values_max:,} values")
    return parse_json(b"".join(_unpacked(zip_file, name)))


def _manifest(zip_file: ZipFile) -> Manifest:
    document = _json(zip_file, MANIFEST, MANIFEST_BYTES_MAX)
    at = datetime.fromisoformat(document["at"])
    database = document["database"]
    if at.tzinfo is None:
        raise ValueError("its time has no zone")
    texts = (printable(str(document[name]), 100) for name in ("cluster_id", "rmqcluster", "rabbitmq"))
    cluster_id, version, rabbitmq = texts
    if database is not None:
        database = Dumped(int(database["postgres"]), printable(str(database["schema"]), 40), int(database["tasks"]))
    has_internal_exchanges = document.get("internal_exchanges_included") is True
    return Manifest(
        at.astimezone(UTC),
        cluster_id,
        version,
        rabbitmq,
        database,
        has_internal_exchanges,
        document.get("is_exact") is True,
        document.get("messages_included") is True,
    )


def _refusal(path: Path, problem: str) -> UnusableBackup:
    return UnusableBackup(f"{path} {problem}")
