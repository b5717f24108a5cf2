"""The frames between this host, which has the file and the terminal, and a program that answers in a container.

That program calls this side over its standard streams. It waits for the reply to each call but a write and a note: so
nothing is acknowledged before it is on this disk, and it stops when we do. Other releases read these frames too.
"""

import json
import struct
import sys
from collections import deque
from collections.abc import Callable, Iterator, Mapping
from dataclasses import fields
from typing import IO, TYPE_CHECKING, Any

from rmqcluster.base.strict_json import parse_json
from rmqcluster.base.text import printable
from rmqcluster.errors import BrokerUnavailable, CommandFailed, ConfigurationError, ExitCode, RmqclusterError
from rmqcluster.operate.backup.streams import CHUNK_BYTES, Piped

if TYPE_CHECKING:
    from rmqcluster.operate.messages.requests import Operator

WRITE, READ, PROGRESS, NOTE, REPLY = b"w", b"r", b"p", b"n", b"="
_HEAD = struct.Struct(">cI")  # the kind of a call, and the length of what follows


def exchange(program: Piped, document: Mapping[str, Any], operator: "Operator") -> dict[str, Any]:
    """`program` runs `serve`. Returns its reply, which is for `checked`. Raises BrokerUnavailable if there is none."""
    received, replies = bytearray(), deque([_framed(REPLY, json.dumps(document).encode())])
    result: dict[str, Any] = {}

    def feed() -> Iterator[bytes | None]:
        while not result:
            yield replies.popleft() if replies else None

    def sink(data: bytes) -> None:
        received.extend(data)
        while len(received) >= _HEAD.size and len(received) >= (end := _HEAD.size + _HEAD.unpack_from(received)[1]):
            kind, payload = received[:1], bytes(received[_HEAD.size : end])
            del received[:end]
            if kind == WRITE:
                operator.write(payload)
            elif kind == READ:
                replies.append(_framed(REPLY, operator.read()))
            elif kind == PROGRESS:
                operator.progress(int(payload))
                replies.append(_framed(REPLY, NOTE))
            elif kind == NOTE:
                operator.note(printable(payload.decode(errors="replace")))
            else:
                result.update(parse_json(payload))

    try:
        program.run(feed(), sink)
    except CommandFailed as error:
        raise BrokerUnavailable(str(error)) from error  # CommandFailed is for what RabbitMQ refuses
    if not result:
        raise BrokerUnavailable("the answer from the stack's container broke off. No message is lost")
    return result


def given_fields(request: Any) -> dict[str, Any]:
    """Of a dataclass, without the defaults: an earlier release refuses a field that it does not know."""
    values = ((field, getattr(request, field.name)) for field in fields(request))
    return {field.name: value for field, value in values if value != field.default}


def checked(reply: dict[str, Any]) -> dict[str, Any]:
    """Raises the error that the reply reports, with its exit code."""
    if "error" not in reply:
        return reply
    code = ExitCode(reply["exit_code"])
    kinds = {kind.exit_code: kind for kind in (BrokerUnavailable, ConfigurationError)}
    failure = kinds.get(code, CommandFailed)(reply["error"])
    failure.exit_code = code
    raise failure


class _DistantOperator:
    def __init__(self, replies: IO[bytes], calls: IO[bytes]) -> None:
        self._replies, self._calls = replies, calls
        self._takes_notes: bool | None = None

    def write(self, data: bytes) -> None:
        for start in range(0, len(data), CHUNK_BYTES):
            self._calls.write(_framed(WRITE, data[start : start + CHUNK_BYTES]))

    def read(self) -> bytes:
        self._calls.write(_framed(READ, b""))
        return self.reply()

    def progress(self, messages: int) -> None:
        self._calls.write(_framed(PROGRESS, b"%d" % messages))
        self._takes_notes = self.reply() == NOTE

    def note(self, text: str) -> None:
        """The command of an earlier release would take it for the answer. Its replies to progress are empty."""
        if self._takes_notes is None:
            self.progress(0)
        if self._takes_notes:
            self._calls.write(_framed(NOTE, text.encode()))
            self._calls.flush()

    def reply(self) -> bytes:
        self._calls.flush()
        if len(head := self._replies.read(_HEAD.size)) == _HEAD.size:
            size = _HEAD.unpack(head)[1]
            if len(payload := self._replies.read(size)) == size:
                return payload
        raise CommandFailed("the command on the operator's host has ended")


def _framed(kind: bytes, payload: bytes) -> bytes:
    return _HEAD.pack(kind, len(payload)) + payload


def serve(respond: Callable[[dict[str, Any], "Operator"], dict[str, Any]]) -> None:
    """Answer one request on the standard streams. An answer is never empty, and has no key "error"."""
    operator = _DistantOperator(sys.stdin.buffer, sys.stdout.buffer)
    try:
        result = respond(parse_json(operator.reply()), operator)
    except RmqclusterError as error:
        result = {"error": str(error), "exit_code": error.exit_code}
    sys.stdout.buffer.write(_framed(REPLY, json.dumps(result).encode()))
