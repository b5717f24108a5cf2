"""The *envelope* of an encrypted backup: a ZIP archive whose files are pieces of the real one, each encrypted with age.

A backup is read in no fixed order, whereas an age file can be read only from its start. Pieces allow that without a
decrypted copy on any disk. `age` alone still opens the backup: decrypt the files in `pieces/` in order, and join them.

One more encrypted file lists the pieces' hashes, so none can be dropped, moved or taken from another backup.
"""

import hashlib
import io
import json
import os
from typing import Any, NamedTuple
from zipfile import ZIP_STORED, ZipFile

from rmqcluster.base.strict_json import parse_json
from rmqcluster.deploy.backups.keys import BackupKey, Undecryptable

LABEL = "label.json"
HASHES = "hashes.age"
PIECE_BYTES = 4 * 1024 * 1024
_READ_BYTES = 1024 * 1024
_FILE_BYTES_MAX = 64 * 1024 * 1024  # enough for the hashes of several TiB


class Label(NamedTuple):
    """What anybody can read of an encrypted backup. Nothing vouches for it, so it may only lead to a refusal."""

    cluster_id: str
    key: str  # its fingerprint


def read_label(envelope: ZipFile) -> Label:
    """Raises KeyError, TypeError, ValueError or an error of zipfile."""
    document = parse_json(_read(envelope, LABEL))
    return Label(str(document["cluster_id"]), str(document["key"]))


class PieceWriter(io.RawIOBase):
    """A stream that encrypts what it gets into an envelope. Call `finish` after the last write."""

    def __init__(self, envelope: ZipFile, key: BackupKey, cluster_id: str) -> None:
        self._envelope = envelope
        self._key = key
        self._pending = bytearray()
        self._hashes: list[str] = []
        self._size = 0
        envelope.writestr(LABEL, json.dumps(Label(cluster_id, key.fingerprint)._asdict()))

    def writable(self) -> bool:
        return True

    def write(self, data: Any) -> int:
        self._pending += data
        while len(self._pending) >= PIECE_BYTES:
            self._write_piece()
        return len(data)

    def finish(self) -> None:
        if self._pending:
            self._write_piece()
        # A piece may consist of a message's body, which any publisher can choose. The recipient is a secret, so it
        # keeps such a piece from passing for this file.
        document = {"recipient": self._key.recipient, "size": self._size, "sha256": self._hashes}
        self._envelope.writestr(HASHES, self._key.encrypt(json.dumps(document).encode()))

    def _write_piece(self) -> None:
        piece = bytes(self._pending[:PIECE_BYTES])
        del self._pending[:PIECE_BYTES]
        encrypted = self._key.encrypt(piece)
        self._envelope.writestr(_piece_name(len(self._hashes)), encrypted)
        self._hashes.append(hashlib.sha256(encrypted).hexdigest())
        self._size += len(piece)


class PieceReader(io.RawIOBase):
    """The decrypted content of an envelope, as a file. Opening and reading it raise ValueError if it was altered."""

    def __init__(self, envelope: ZipFile, key: BackupKey) -> None:
        self._envelope = envelope
        self._key = key
        document = parse_json(self._decrypted(_read(envelope, HASHES)))
        if document["recipient"] != key.recipient:
            raise ValueError("its list of pieces was replaced")
        self._size = int(document["size"])
        self._hashes = list(document["sha256"])
        self._position = 0
        self._loaded = (-1, b"")  # the number and the content of the piece that was read last

    def readable(self) -> bool:
        return True

    def seekable(self) -> bool:
        return True

    def seek(self, offset: int, whence: int = os.SEEK_SET) -> int:
        origin = {os.SEEK_SET: 0, os.SEEK_CUR: self._position, os.SEEK_END: self._size}[whence]
        self._position = max(0, origin + offset)
        return self._position

    def readinto(self, buffer: Any) -> int:
        if self._position >= self._size:
            return 0
        number, start = divmod(self._position, PIECE_BYTES)
        if self._loaded[0] != number:
            encrypted = _read(self._envelope, _piece_name(number))
            if hashlib.sha256(encrypted).hexdigest() != self._hashes[number]:
                raise ValueError(f"{_piece_name(number)} was altered")
            self._loaded = (number, self._decrypted(encrypted))
        data = memoryview(self._loaded[1])[start : start + len(buffer)]
        buffer[: len(data)] = data
        self._position += len(data)
        return len(data)

    def _decrypted(self, encrypted: bytes) -> bytes:
        try:
            return self._key.decrypt(encrypted)
        except Undecryptable as error:
            raise ValueError("its encrypted content was altered") from error


def _piece_name(number: int) -> str:
    return f"pieces/{number:08}.age"


def _read(envelope: ZipFile, name: str) -> bytes:
    entry = envelope.getinfo(name)
    if entry.compress_type != ZIP_STORED or entry.file_size > _FILE_BYTES_MAX:
        raise ValueError(f"{name} is packed, or too large")
    with envelope.open(entry) as member:
        return b"".join(iter(lambda: member.read(_READ_BYTES), b""))
