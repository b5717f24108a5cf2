"""Exchanges frames between a command on the operator's host and a program that does its work in a container.

The host has the file and the terminal, and holds a `Conversation`. The program can reach the cluster, and runs
`serve`. It gets a request on its standard input, calls back to the host as it works, answers, and waits for the next.
An empty request only asks whether it is still there.

The program waits for the host's reply to a read and to a progress report, but not to a write or a note. So an export
that removes messages can wait until they are on the host's disk, and the program notices when the command has ended.
Other releases read these frames too, so the format must stay.
"""

import json
import struct
import sys
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import ExitStack, closing, contextmanager, suppress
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
REPLY = b"="  # a request, or a reply to a call. Rolling update from 0.19.0: also the answer of a program that then ends
ANSWER = b"+"
_HEAD = struct.Struct(">cI")  # the kind of frame, and the length of its payload


class Conversation:
    """One run of a program that runs `serve`. It may take several requests, which saves starting it for each."""

    def __init__(self, program: Piped) -> None:
        self._name = program.name
        self._replies: deque[bytes] = deque()
        self._takes_more = True
        self._chunks = program.chunks(self._feed())
        self._frames = _frames(self._chunks)

    def ask(self, document: Mapping[str, Any], operator: "Operator") -> dict[str, Any]:
        """Send the request `document`, and handle the program's calls with `operator`.

        Return its answer, which the caller passes to `checked`. Raises BrokerUnavailable if there is none.
        """
        self._replies.append(_framed(REPLY, json.dumps(document).encode()))
        with self._killing_on_error():
            for kind, payload in self._frames:
                if kind == WRITE:
                    operator.write(payload)
                elif kind == READ:
                    self._replies.append(_framed(REPLY, operator.read()))
                elif kind == PROGRESS:
                    operator.progress(int(payload))
                    self._replies.append(_framed(REPLY, b""))  # the program waits for this before it goes on
                elif kind == NOTE:
                    operator.note(printable(payload.decode(errors="replace")))
                else:
                    self._takes_more = kind == ANSWER
                    answer: dict[str, Any] = parse_json(payload)
                    return answer
        raise BrokerUnavailable(f"the answer of {self._name} broke off. No message is lost")

    def answers(self) -> bool:
        """Tell whether the program is still there, and takes another request."""
        if not self._takes_more:
            return False
        self._replies.append(_framed(REPLY, b""))
        with suppress(BrokerUnavailable), self._killing_on_error():
            return next(self._frames, None) is not None
        return False

    def close(self) -> None:
        """End the program's input, and wait for its exit. It has answered, so the exit code does not matter."""
        self._takes_more = False
        with suppress(BrokerUnavailable), self._killing_on_error():
            for _ in self._frames:
                pass

    def _feed(self) -> Iterator[bytes | None]:
        while self._takes_more:
            yield self._replies.popleft() if self._replies else None

    @contextmanager
    def _killing_on_error(self) -> Iterator[None]:
        with ExitStack() as on_error:
            on_error.callback(self._chunks.close)
            try:
                yield
            except CommandFailed as error:
                raise BrokerUnavailable(str(error)) from error  # callers take CommandFailed for a refusal by RabbitMQ
            on_error.pop_all()


def exchange(program: Piped, document: Mapping[str, Any], operator: "Operator") -> dict[str, Any]:
    """Run the program for just one request. See `Conversation.ask`."""
    with closing(Conversation(program)) as conversation:
        return conversation.ask(document, operator)


def _frames(chunks: Iterable[bytes]) -> Iterator[tuple[bytes, bytes]]:
    """Yield the kind and the payload of each frame."""
    received = bytearray()
    for chunk in chunks:
        received.extend(chunk)
        while len(received) >= _HEAD.size and len(received) >= (end := _HEAD.size + _HEAD.unpack_from(received)[1]):
            frame = bytes(received[:1]), bytes(received[_HEAD.size : end])
            del received[:end]
            yield frame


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
    """Read each request from standard input, and write the answer of `respond`, or its error, to standard output.

    Only an RmqclusterError is sent as an error. `respond` must not return an answer with the key "error".
    """
    operator = _DistantOperator(sys.stdin.buffer, sys.stdout.buffer)
    while True:
        try:
            request = operator.reply()
        except CommandFailed:  # The command has no further request.
            return
        try:
            result = respond(parse_json(request), operator) if request else {}
        except RmqclusterError as error:
            result = {"error": str(error), "exit_code": error.exit_code}
        sys.stdout.buffer.write(_framed(ANSWER, json.dumps(result).encode()))
