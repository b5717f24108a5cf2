"""Reads the points in a directory on another host, through a program's input and output, or a connection.

    python -m MODULE listen DIRECTORY   answers each connection to PORT that begins with the token in TOKEN_VARIABLE
    python -m MODULE relay ADDRESS      connects its standard input and output to such a listener

A request is a line of JSON. So is its answer, which an object's bytes may follow. Only ciphertext is passed, and
nothing can be written. This needs no compiled library.
"""

import errno
import hmac
import json
import os
import select
import socket
import subprocess
import sys
import tempfile
import threading
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack, suppress
from functools import partial
from io import BufferedIOBase
from pathlib import Path, PurePosixPath
from typing import Any

from rmqcluster.base.retry import Retry
from rmqcluster.base.strict_json import parse_json
from rmqcluster.base.text import printable
from rmqcluster.destinations.storage import StorageFailed

MODULE = "rmqcluster.destinations.piped"
PORT = 15689
TOKEN_VARIABLE = "POINTS_TOKEN"  # noqa: S105 - a variable
SILENCE_SECONDS = 30.0
CONNECT_SECONDS = 10.0
IDLE_SECONDS = 300.0  # a listener ends after this time without a connection, in case its command was killed
CHUNK_BYTES = 2**20
LINE_BYTES_MAX = 4096
CONNECTIONS_MAX = 64
Verbs = Mapping[str, Callable[[Any], dict[str, Any]]]  # further requests, and what answers each; may raise ValueError


class PipedStorage:
    """See `ReadableStorage`. It opens its channel on first use, and again after a failure. `name` is its address."""

    def __init__(self, name: str, open_channel: Callable[[], "_Channel"]) -> None:
        self._name = name
        self._open_channel = open_channel
        self._lock = threading.Lock()
        self._channel: _Channel | None = None

    @classmethod
    def through(
        cls, name: str, argv: Sequence[str], environment: Mapping[str, str], silence_seconds: float = SILENCE_SECONDS
    ) -> "PipedStorage":
        """Return the storage that this program serves."""
        return cls(name, partial(_Program, argv, environment, silence_seconds))

    @classmethod
    def connected(cls, name: str, address: tuple[str, int], token: str) -> "PipedStorage":
        """Return the storage that the listener at this address serves."""
        return cls(name, partial(_Connection, address, token))

    def __str__(self) -> str:
        return self._name

    def get(self, name: str) -> bytes | None:
        answer, content = self._ask("get", name)
        return content if "size" in answer else None

    def list(self, folder: str) -> dict[str, int]:
        return dict(self._ask("list", folder)[0]["sizes"])

    def request(self, verb: str, argument: object) -> dict[str, Any]:
        """Return the answer to one of the listener's further `Verbs`."""
        return self._ask(verb, argument)[0]

    def close(self) -> None:
        if self._channel is not None:
            self._channel.close()
        self._channel = None

    def _ask(self, verb: str, argument: object) -> tuple[dict[str, Any], bytes]:
        with self._lock, ExitStack() as on_failure:
            on_failure.callback(self.close)  # The rest of an answer must not be taken for the next one.
            try:
                self._channel = self._channel or self._open_channel()
                answer, content = self._channel.exchange([verb, argument])
            except (OSError, ValueError) as error:
                last_words = self._channel.last_words() if self._channel else ""
                raise StorageFailed(f"{self} cannot be read: {last_words or error}") from error
            on_failure.pop_all()
        if "error" in answer:
            raise StorageFailed(f"{self} cannot be read: {printable(str(answer['error']), 300)}")
        return answer, content


class AbsentStorage:
    """Stands for a storage whose host is away, so that it is named when it is read."""

    def __init__(self, name: str, reason: str) -> None:
        self._name = name
        self._reason = reason

    def __str__(self) -> str:
        return self._name

    def get(self, name: str) -> bytes | None:  # noqa: ARG002 - the shape of `ReadableStorage`
        raise StorageFailed(f"{self} cannot be read: {self._reason}")

    def list(self, folder: str) -> dict[str, int]:  # noqa: ARG002
        raise StorageFailed(f"{self} cannot be read: {self._reason}")

    def close(self) -> None:
        """Do nothing, since nothing was opened."""


class _Channel(ExitStack):
    """Something that answers requests. Its methods raise OSError or ValueError."""

    def __init__(self, silence_seconds: float) -> None:
        super().__init__()
        self._silence_seconds = silence_seconds
        self._received = bytearray()
        self._send: Callable[[bytes], object]
        self._answers: int  # a file descriptor

    def exchange(self, request: Sequence[object]) -> tuple[dict[str, Any], bytes]:
        with suppress(BrokenPipeError):  # Reading then finds that it has ended.
            self._send(json.dumps(request).encode() + b"\n")
        while b"\n" not in self._received:
            self._receive()
        answer = parse_json(self._take(self._received.index(b"\n") + 1))
        if not isinstance(answer, dict):
            raise ValueError("its answer has an unknown form")
        return answer, self._take(answer.get("size", 0))

    def last_words(self) -> str:
        """Return what the other side has said about its failure, if anything."""
        return ""

    def _take(self, size: int) -> bytes:
        while len(self._received) < size:
            self._receive()
        taken = bytes(self._received[:size])
        del self._received[:size]
        return taken

    def _receive(self) -> None:
        if not select.select([self._answers], [], [], self._silence_seconds)[0]:
            raise TimeoutError(f"it has not answered for {self._silence_seconds:g} s")
        if not (chunk := os.read(self._answers, CHUNK_BYTES)):
            raise ConnectionError("the connection has ended")
        self._received += chunk


class _Program(_Channel):
    """A running program."""

    def __init__(self, argv: Sequence[str], environment: Mapping[str, str], silence_seconds: float) -> None:
        super().__init__(silence_seconds)
        with ExitStack() as stack:
            self._errors = stack.enter_context(tempfile.TemporaryFile())
            pipe = subprocess.PIPE
            child = subprocess.Popen(argv, env=environment, stdin=pipe, stdout=pipe, stderr=self._errors, bufsize=0)
            stack.enter_context(child)
            stack.callback(child.kill)
            self.push(stack.pop_all())
        assert child.stdin is not None
        assert child.stdout is not None
        self._send = child.stdin.write
        self._answers = child.stdout.fileno()

    def last_words(self) -> str:
        self._errors.seek(0)
        return printable(self._errors.read().decode(errors="replace").strip().rpartition("\n")[2], 300)


class _Connection(_Channel):
    """A connection to a listener."""

    def __init__(self, address: tuple[str, int], token: str) -> None:
        super().__init__(SILENCE_SECONDS)
        with ExitStack() as stack:
            connection = stack.enter_context(socket.create_connection(address, CONNECT_SECONDS))
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            connection.sendall(f"{token}\n".encode())
            self.push(stack.pop_all())
        self._send = connection.sendall
        self._answers = connection.fileno()


def _serve(directory: Path, stream: BufferedIOBase, verbs: Verbs) -> None:
    """Answer requests until there are no more. Raises OSError or ValueError if the other side misbehaves."""
    while line := stream.readline(LINE_BYTES_MAX):
        verb, argument = parse_json(line)
        try:
            answer, content = (verbs[verb](argument), b"") if verb in verbs else _answer(directory, verb, argument)
        except OSError as error:
            answer, content = {"error": error.strerror or str(error)}, b""
        stream.write(json.dumps(answer).encode() + b"\n" + content)
        stream.flush()


def _answer(directory: Path, verb: str, name: str) -> tuple[dict[str, Any], bytes]:
    if PurePosixPath(name).is_absolute() or ".." in PurePosixPath(name).parts:
        return {"error": f"{name} is not in the repository"}, b""
    if verb == "get":
        with suppress(FileNotFoundError):
            content = (directory / name).read_bytes()
            return {"size": len(content)}, content
        return {}, b""
    sizes: dict[str, int] = {}
    with suppress(FileNotFoundError), os.scandir(directory / name) as entries:
        for entry in entries:
            with suppress(FileNotFoundError):  # it has just expired
                sizes |= {f"{name}/{entry.name}": entry.stat().st_size} if entry.is_file() else {}
    return {"sizes": sizes}, b""


def listen(
    directory: Path,
    listener: socket.socket,
    token: str,
    idle_seconds: float | None = IDLE_SECONDS,
    verbs: Verbs | None = None,
) -> None:
    """Serve each connection that knows the token, until there has been none for `idle_seconds` or the socket ends."""

    def serve_one(connection: socket.socket) -> None:
        with suppress(OSError, TypeError, ValueError), connection, connection.makefile("rwb") as stream:
            connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            connection.settimeout(CONNECT_SECONDS)
            if hmac.compare_digest(stream.readline(LINE_BYTES_MAX), f"{token}\n".encode()):
                connection.settimeout(None)  # the operator may take long to answer a question
                _serve(directory, stream, verbs or {})

    threads: list[threading.Thread] = []
    listener.settimeout(idle_seconds)
    while True:
        connection = None
        try:
            connection = listener.accept()[0]
        except TimeoutError:
            if not any(map(threading.Thread.is_alive, threads)):
                return
        except OSError as error:
            if error.errno in (errno.EBADF, errno.EINVAL):  # It was closed. Any other error concerns one connection.
                return
            threading.Event().wait(1)
        threads = [thread for thread in threads if thread.is_alive()]
        if connection and len(threads) >= CONNECTIONS_MAX:
            connection.close()
        elif connection:
            threads.append(threading.Thread(target=serve_one, args=(connection,), daemon=True))
            threads[-1].start()


def relay(host: str, port: int, token: str) -> None:
    """Pass bytes between the standard input and output and a listener, until either ends. Raises OSError."""
    with socket.create_connection((host, port), CONNECT_SECONDS) as connection:
        connection.settimeout(None)
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        connection.sendall(f"{token}\n".encode())
        while True:
            source = select.select([sys.stdin.fileno(), connection.fileno()], [], [])[0][0]
            if not (chunk := os.read(source, CHUNK_BYTES)):
                return
            if source == connection.fileno():
                sys.stdout.buffer.write(chunk)
                sys.stdout.buffer.flush()
            else:
                connection.sendall(chunk)


def main(verb: str, place: str, port: str = str(PORT)) -> str | None:
    """Run one of the two programs, and return why it has failed, or None."""
    try:
        if verb == "listen":
            with socket.create_server(("", int(port))) as listener:
                listen(Path(place), listener, os.environ[TOKEN_VARIABLE])
        else:
            # Swarm calls a container running before its program listens.
            patience = Retry(CONNECT_SECONDS, 0.1, (ConnectionRefusedError,))
            patience.call(lambda: relay(place, int(port), os.environ[TOKEN_VARIABLE]))
    except (OSError, ValueError) as error:
        return str(error)
    return None


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
