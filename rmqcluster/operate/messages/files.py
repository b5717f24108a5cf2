"""The side of `rmqcluster messages` that runs on the operator's host: it writes or reads the file, and shows
messages.

The other side, in `requests.py`, talks to the brokers. On Swarm, that runs in a member's container.
"""

import os
import secrets
import stat
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from itertools import islice
from pathlib import Path
from typing import IO, Any

from rmqcluster.access.operator_side import Operator
from rmqcluster.base.atomic import sync_directory
from rmqcluster.base.process.streams import CHUNK_BYTES
from rmqcluster.base.strict_json import parse_json
from rmqcluster.base.text import Say, printable
from rmqcluster.errors import CommandFailed, OperationRefused
from rmqcluster.operate.messages.consumed import ConsumedRequest
from rmqcluster.operate.messages.requests import MessageRequest
from rmqcluster.operate.transfer.export_format import read_export
from rmqcluster.operate.transfer.mover import Progress

# Has a request carried out where the brokers can be reached, and returns the answer.
Ask = Callable[[MessageRequest | ConsumedRequest, Operator], dict[str, Any]]
ExportRequest = MessageRequest | ConsumedRequest


class LocalOperator:
    """Implements `Operator` with a local file. `report` gets the progress, and `say` the notes.

    With `syncs`, the file is synced to disk at each progress report. `secured_bytes` is its length at the last sync.
    """

    def __init__(
        self, report: Progress, file: IO[bytes] | None = None, *, syncs: bool = False, say: Say | None = None
    ) -> None:
        self._report = report
        self._file = file
        self._syncs = syncs
        self._say = say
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
    """Takes an export in place of a file, and passes each message's JSON to `show`."""

    def __init__(self, show: Callable[[dict[str, Any]], object], say: Say | None) -> None:
        super().__init__(lambda _: None, say=say)
        self._show = show
        self._line = bytearray()

    def write(self, data: bytes) -> None:
        self._line += data
        if data.endswith(b"\n"):  # A single write never has parts of two lines.
            document = parse_json(bytes(self._line))
            self._line = bytearray()
            if "body" in document:
                self._show(document)


def peek(
    ask: Ask, request: ExportRequest, show: Callable[[dict[str, Any]], object], say: Say | None = None
) -> dict[str, Any]:
    """Run an export, but pass each message to `show` instead of writing a file. Return the request's answer."""
    return ask(request, _Viewer(show, say))


def export(ask: Ask, request: ExportRequest, path: Path, report: Progress, say: Say | None = None) -> dict[str, Any]:
    """Export messages to the new file `path`, and return the request's answer.

    A copy is written under a temporary name, so it appears whole or not at all. With `request.remove`, messages go
    straight into `path`, and those that were synced stay there after a failure.
    """
    if os.path.lexists(path):
        raise OperationRefused(f"{printable(str(path))} exists; remove it, or give another name", code="exists")
    output_path = path if request.remove else path.with_name(f".rmqcluster-export-{secrets.token_hex(4)}")
    with _explained(path, "written"):
        descriptor = os.open(output_path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
        with os.fdopen(descriptor, "wb", closefd=False) as file:
            operator = LocalOperator(report, file, syncs=request.remove, say=say)
            try:
                sync_directory(path.parent)
                result = ask(request, operator)
                operator.sync()
                if not request.remove:
                    # Reserve the name first: `replace` would overwrite a file that has appeared in the meantime.
                    os.close(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600))
                    output_path.replace(path)
                    sync_directory(path.parent)
            finally:
                file.raw.close()  # This drops what is still buffered.
                os.ftruncate(descriptor, operator.secured_bytes)  # What was not synced is still in the queue.
                os.close(descriptor)
                if not (request.remove and operator.secured_bytes):
                    output_path.unlink(missing_ok=True)
    return result


def import_file(
    ask: Ask, request: MessageRequest, path: Path, report: Progress, say: Say | None = None
) -> dict[str, Any]:
    """Publish the messages of an export, and return the request's answer.

    The whole file is checked and measured before anything is published.
    """
    with _explained(path, "read"):
        if not stat.S_ISREG(path.stat().st_mode):
            raise OperationRefused(f"{printable(str(path))} is no regular file; an import reads its file twice")
        with path.open("rb") as file:
            messages = size = 0
            for message in islice(read_export(file.readline, str(path)), request.skip, None):
                messages = messages + 1
                size = size + len(message.body)
            file.seek(0)
            return ask(replace(request, size=(messages, size)), LocalOperator(report, file, say=say))


@contextmanager
def _explained(path: Path, verb: str) -> Iterator[None]:
    """Turn an OSError into a CommandFailed which says that the file cannot be read or written."""
    try:
        yield
    except OSError as error:
        raise CommandFailed(f"{printable(str(path))} cannot be {verb}: {error.strerror or error}") from error
