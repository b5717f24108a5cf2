"""Keeps the blobs of a cut on disk until they are written to a backup's file.

Only the end of a cut shows which of the messages that it has read belong to it, so they cannot go there at once.
"""

import io
import tempfile
from collections import Counter
from collections.abc import Iterable
from contextlib import closing, suppress
from pathlib import Path
from typing import IO
from zipfile import ZipFile

from rmqcluster.backups.model.blob import Blob
from rmqcluster.backups.storing.files.envelope import PieceReader, PieceWriter
from rmqcluster.deploy.backups.keys import BackupKey


class _EncryptedFile:
    """A file that is first written and then read, and of which the disk gets only ciphertext."""

    def __init__(self, file: IO[bytes]) -> None:
        self._file = file
        self._key = BackupKey.generate()
        self._envelope = ZipFile(file, "w")
        self._writer = PieceWriter(self._envelope, self._key, "")
        self._reader: io.BufferedReader | None = None

    def write(self, data: memoryview) -> None:
        self._writer.write(data)

    def finish(self) -> io.BufferedReader:
        """End the writing, and return the content."""
        if self._reader is None:
            self._writer.finish()
            self._reader = io.BufferedReader(PieceReader(self._envelope, self._key))
        return self._reader

    def close(self) -> None:
        self._reader = None  # It holds a piece.
        with closing(self._file):
            self._envelope.close()


class Spool:
    """A sequence of bytes in files that have no name, so that a killed command leaves nothing behind.

    A blob's number is its position in the sequence. Each file is freed as soon as its blobs are read, so the spool and
    the backup together need only one file's size more than the backup. Close it after use.
    """

    def __init__(self, directory: Path, file_bytes: int, *, is_encrypted: bool = False) -> None:
        self._directory = directory
        self._file_bytes = file_bytes
        self._is_encrypted = is_encrypted
        self._files: list[IO[bytes] | _EncryptedFile] = []
        self._size = 0
        self._unread: Counter[int] = Counter()  # how many expected blobs each file has

    def write(self, data: bytes) -> None:
        rest = memoryview(data)
        for number, _, size in self._pieces(Blob(self._size, len(data))):
            if number == len(self._files):
                self._add_file()
            self._files[number].write(rest[:size])
            rest = rest[size:]
        self._size += len(data)

    def _add_file(self) -> None:
        if self._files and isinstance(last := self._files[-1], _EncryptedFile):
            last.finish()  # Its last piece would otherwise wait in memory.
        file = tempfile.TemporaryFile(dir=self._directory)  # noqa: SIM115 - see `close`
        self._files.append(_EncryptedFile(file) if self._is_encrypted else file)

    def expect(self, blobs: Iterable[Blob]) -> None:
        """Say which blobs will be read, each once. Nothing more may be written."""
        self._unread = Counter(number for blob in blobs for number, _, _ in self._pieces(blob))
        for number, file in enumerate(self._files):
            if not self._unread[number]:
                file.close()

    def read(self, blob: Blob) -> bytes:
        pieces = []
        for number, start, size in self._pieces(blob):
            file = self._files[number]
            content = file.finish() if isinstance(file, _EncryptedFile) else file
            content.seek(start)
            pieces.append(content.read(size))
            self._unread[number] -= 1
            if not self._unread[number]:
                self._files[number].close()
        return b"".join(pieces)

    def close(self) -> None:
        for file in self._files:
            with suppress(OSError):  # A full disk refuses the buffer's rest, which nobody needs any more.
                file.close()

    def _pieces(self, blob: Blob) -> list[tuple[int, int, int]]:
        """Return the file's number, the start in it, and the size of each piece of a blob."""
        pieces = []
        position, end = blob.number, blob.number + blob.size
        while position < end:
            number, start = divmod(position, self._file_bytes)
            pieces.append((number, start, min(end - position, self._file_bytes - start)))
            position += pieces[-1][2]
        return pieces
