"""The operator's side of `messages`: the file that is written or read, and what is shown."""

import os
import secrets
import stat
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from itertools import islice
from pathlib import Path
from typing import IO, Any

from rmqcluster.base.atomic import sync_directory
from rmqcluster.base.strict_json import parse_json
from rmqcluster.base.text import Say, printable
from rmqcluster.errors import CommandFailed, OperationRefused
from rmqcluster.operate.backup.streams import CHUNK_BYTES
from rmqcluster.operate.messages.requests import MessageRequest, Operator
from rmqcluster.operate.transfer.export_format import read_export
from rmqcluster.operate.transfer.mover import Progress

Ask = Callable[[MessageRequest, Operator], dict[str, Any]]


class LocalOperator:
    def __init__(
        self, report: Progress, file: IO[bytes] | None = None, *, syncs: bool = False, say: Say | None = None
    ) -> None:
        self._report, self._file, self._syncs, self._say = report, file, syncs, say
        self.secured_bytes = 0

    def note(self, text: str) -> None:
        if self._say is not None:
            self._say(text)

    def write(self, data: bytes) -> None:
        assert self._file is not None, "only an export writes"
        self._file.write(data)

    def read(self) -> bytes:
        assert self._file is not None, "only an import reads"
        return self._file.read(CHUNK_BYTES)

    def progress(self, messages: int) -> None:
        if self._syncs:
            self.sync()
        self._report(messages)

    def sync(self) -> None:
        assert self._file is not None, "only an export writes"
        self._file.flush()
        os.fsync(self._file.fileno())
        self.secured_bytes = self._file.tell()


class _Viewer(LocalOperator):
    """Passes on each message of an export, as its JSON."""

    def __init__(self, show: Callable[[dict[str, Any]], object], say: Say | None) -> None:
        super().__init__(lambda _: None, say=say)
        self._show, self._line = show, bytearray()

    def write(self, data: bytes) -> None:
        self._line += data
        if data.endswith(b"\n"):  # no write spans two lines
            document, self._line = parse_json(bytes(self._line)), bytearray()
            if "body" in document:
                self._show(document)


def peek(
    ask: Ask, request: MessageRequest, show: Callable[[dict[str, Any]], object], say: Say | None = None
) -> dict[str, Any]:
    return ask(request, _Viewer(show, say))


def export(ask: Ask, request: MessageRequest, path: Path, report: Progress, say: Say | None = None) -> dict[str, Any]:
    """A copy appears whole or not at all. Messages that are removed are in `path` at once, and stay after a failure."""
    if os.path.lexists(path):
        raise OperationRefused(f"{printable(str(path))} exists; remove it, or give another name", code="exists")
    written = path if request.remove else path.with_name(f".rmqcluster-export-{secrets.token_hex(4)}")
    with _explained(path, "written"):
        descriptor = os.open(written, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
        with os.fdopen(descriptor, "wb", closefd=False) as file:
            operator = LocalOperator(report, file, syncs=request.remove, say=say)
            try:
                sync_directory(path.parent)
                result = ask(request, operator)
                operator.sync()
                if not request.remove:
                    os.close(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600))  # it may have appeared since
                    written.replace(path)
                    sync_directory(path.parent)
            finally:
                file.raw.close()  # drops what is not written yet
                os.ftruncate(descriptor, operator.secured_bytes)  # the rest is still in the queue
                os.close(descriptor)
                if not (request.remove and operator.secured_bytes):
                    written.unlink(missing_ok=True)
    return result


def import_file(
    ask: Ask, request: MessageRequest, path: Path, report: Progress, say: Say | None = None
) -> dict[str, Any]:
    """Reads all of it before anything is published."""
    with _explained(path, "read"):
        if not stat.S_ISREG(path.stat().st_mode):
            raise OperationRefused(f"{printable(str(path))} is no regular file; an import reads its file twice")
        with path.open("rb") as file:
            messages = size = 0
            for message in islice(read_export(file.readline, str(path)), request.skip, None):
                messages, size = messages + 1, size + len(message.body)
            file.seek(0)
            return ask(replace(request, size=(messages, size)), LocalOperator(report, file, say=say))


@contextmanager
def _explained(path: Path, verb: str) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise CommandFailed(f"{printable(str(path))} cannot be {verb}: {error.strerror or error}") from error
