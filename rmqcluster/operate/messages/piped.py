"""A request that is answered in a container of the stack, while the file and the terminal stay on this host.

There, `python3 -m rmqcluster.operate.messages.piped` calls this side over its standard streams. It waits for
the reply to each call but a write: so nothing is acknowledged before it is on this disk, and it stops when we do.
"""

import json
import struct
import sys
from collections import deque
from collections.abc import Callable, Iterator
from dataclasses import asdict, fields
from typing import IO, Any

from rmqcluster.commands import BUILD_UP, from_member
from rmqcluster.errors import BrokerUnavailable, CommandFailed, ConfigurationError, ExitCode, RmqclusterError
from rmqcluster.operate.backup.streams import CHUNK_BYTES, Piped
from rmqcluster.operate.messages.requests import MessageRequest, answer
from rmqcluster.operate.messages.requests import Operator as Operator
from rmqcluster.operate.session import Session
from rmqcluster.strict_json import parse_json
from rmqcluster.text import printable

PROGRAM = ("python3", "-m", "rmqcluster.operate.messages.piped")
WRITE, READ, PROGRESS, NOTE, REPLY = b"w", b"r", b"p", b"n", b"="
_HEAD = struct.Struct(">cI")  # the kind of a call, and the length of what follows


def ask(program: Piped, request: Any, operator: Operator) -> dict[str, Any]:
    """`program` runs `serve`, and `request` is a dataclass. Raises what the answer raises there."""
    received, replies = bytearray(), deque([_framed(REPLY, json.dumps(_given(request)).encode())])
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
        if "No module named" in str(error):
            raise ConfigurationError(f"the stack runs an rmqcluster without this command. Type:  {BUILD_UP}") from error
        raise BrokerUnavailable(str(error)) from error
    return _checked(result)


def _given(request: Any) -> dict[str, Any]:
    """Without the defaults: the stack may run an earlier release, which refuses a field that it does not know."""
    defaults = {field.name: field.default for field in fields(request)}
    return {name: value for name, value in asdict(request).items() if value != defaults[name]}


def _checked(result: dict[str, Any]) -> dict[str, Any]:
    if "error" in result:
        failure = CommandFailed(from_member(result["error"]))
        failure.exit_code = ExitCode(result["exit_code"])
        raise failure
    if not result:
        raise BrokerUnavailable("the answer from the stack's container broke off. No message is lost")
    return result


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


def serve(respond: Callable[[dict[str, Any], Operator], dict[str, Any]]) -> None:
    operator = _DistantOperator(sys.stdin.buffer, sys.stdout.buffer)
    try:
        result = respond(parse_json(operator.reply()), operator)
    except RmqclusterError as error:
        result = {"error": str(error), "exit_code": error.exit_code}
    sys.stdout.buffer.write(_framed(REPLY, json.dumps(result).encode()))


if __name__ == "__main__":
    serve(lambda fields, operator: answer(Session(), MessageRequest(**fields), operator))
