"""Exchanges frames between a command on the operator's host and a program that does its work in a container.

The host has the file and the terminal, and runs `exchange`. The program can reach the cluster, and runs `serve`. It
gets one request on its standard input, calls back to the host as it works, and ends with its answer.

The program waits for the host's reply to a read and to a progress report, but not to a write or a note. So an export
that removes messages can wait until they are on the host's disk, and the program notices when the command has ended.
Other releases read these frames too, so the format must stay.
"""

import json
import struct
import sys
from collections import deque
from collections.abc import Callable, Iterator, Mapping
from typing import IO, TYPE_CHECKING, Any

from rmqcluster.base.process.streams import CHUNK_BYTES, Piped
from rmqcluster.base.strict_json import parse_json
from rmqcluster.base.text import printable
from rmqcluster.errors import BrokerUnavailable, CommandFailed, ConfigurationError, ExitCode, RmqclusterError

if TYPE_CHECKING:
    from rmqcluster.access.operator_side import Operator

WRITE = b"w"  # append this to the file
READ = b"r"  # send the next part of the file
PROGRESS = b"p"  # make what was written safe, and show this count of messages
NOTE = b"n"  # show this text to the operator
REPLY = b"="  # the request, a reply to a call, or the final answer
_HEAD = struct.Struct(">cI")  # the kind of frame, and the length of its payload


def exchange(program: Piped, document: Mapping[str, Any], operator: "Operator") -> dict[str, Any]:
    """Send the request `document` to a program that runs `serve`, and handle its calls with `operator`.

    Return its answer, which the caller passes to `checked`. Raises BrokerUnavailable if there is none.
    """
    received = bytearray()
    replies = deque([_framed(REPLY, json.dumps(document).encode())])
    answers: list[dict[str, Any]] = []

    def feed() -> Iterator[bytes | None]:
        while not answers:
            yield replies.popleft() if replies else None

    def sink(data: bytes) -> None:
        received.extend(data)
        while len(received) >= _HEAD.size and len(received) >= (end := _HEAD.size + _HEAD.unpack_from(received)[1]):
            kind = received[:1]
            payload = bytes(received[_HEAD.size : end])
            del received[:end]
            if kind == WRITE:
                operator.write(payload)
            elif kind == READ:
                replies.append(_framed(REPLY, operator.read()))
            elif kind == PROGRESS:
                operator.progress(int(payload))
                replies.append(_framed(REPLY, b""))  # the program waits for this before it goes on
            elif kind == NOTE:
                operator.note(printable(payload.decode(errors="replace")))
            else:
                answers.append(parse_json(payload))

    try:
        program.run(feed(), sink)
    except CommandFailed as error:
        raise BrokerUnavailable(str(error)) from error  # callers take CommandFailed for a refusal by RabbitMQ
    if not answers:
        raise BrokerUnavailable(f"the answer of {program.name} broke off. No message is lost")
    return answers[0]


def checked(reply: dict[str, Any]) -> dict[str, Any]:
    """Return the reply, or raise the error that it reports, with that error's exit code.

    The original class is not kept: by its exit code, the error becomes BrokerUnavailable, ConfigurationError or else
    CommandFailed.
    """
    if "error" not in reply:
        return reply
    code = ExitCode(reply["exit_code"])
    kinds = {kind.exit_code: kind for kind in (BrokerUnavailable, ConfigurationError)}
    failure = kinds.get(code, CommandFailed)(reply["error"])
    failure.exit_code = code
    raise failure


class _DistantOperator:
    """Stands for the host's `Operator` inside the container, and turns each call into a frame."""

    def __init__(self, replies: IO[bytes], calls: IO[bytes]) -> None:
        self._replies = replies
        self._calls = calls

    def write(self, data: bytes) -> None:
        for start in range(0, len(data), CHUNK_BYTES):
            self._calls.write(_framed(WRITE, data[start : start + CHUNK_BYTES]))

    def read(self) -> bytes:
        self._calls.write(_framed(READ, b""))
        return self.reply()

    def progress(self, messages: int) -> None:
        self._calls.write(_framed(PROGRESS, b"%d" % messages))
        self.reply()

    def note(self, text: str) -> None:
        self._calls.write(_framed(NOTE, text.encode()))
        self._calls.flush()

    def reply(self) -> bytes:
        """Send the buffered calls, and return the payload of the next frame. Raises CommandFailed if the host is
        gone.
        """
        self._calls.flush()
        if len(head := self._replies.read(_HEAD.size)) == _HEAD.size:
            size = _HEAD.unpack(head)[1]
            if len(payload := self._replies.read(size)) == size:
                return payload
        raise CommandFailed("the command on the operator's host has ended")


def _framed(kind: bytes, payload: bytes) -> bytes:
    return _HEAD.pack(kind, len(payload)) + payload


def serve(respond: Callable[[dict[str, Any], "Operator"], dict[str, Any]]) -> None:
    """Read one request from standard input, and write the answer of `respond`, or its error, to standard output.

    Only an RmqclusterError is sent as an error. `respond` must not return an answer with the key "error".
    """
    operator = _DistantOperator(sys.stdin.buffer, sys.stdout.buffer)
    try:
        result = respond(parse_json(operator.reply()), operator)
    except RmqclusterError as error:
        result = {"error": str(error), "exit_code": error.exit_code}
    sys.stdout.buffer.write(_framed(REPLY, json.dumps(result).encode()))
