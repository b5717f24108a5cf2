"""Runs a program whose input or output may be larger than memory."""

import os
import selectors
import subprocess
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field

from rmqcluster.base.text import printable
from rmqcluster.errors import CommandFailed

SILENCE_SECONDS = 1800.0  # an index over a large table is built without a byte in or out
END_SECONDS = 30.0
CHUNK_BYTES = 256 * 1024
ERROR_BYTES = 2000


@dataclass(frozen=True, slots=True)
class Piped:
    """A program, on this host or in a container. `name` is for messages."""

    name: str
    argv: Sequence[str]
    environment: Mapping[str, str] = field(repr=False)

    def run(self, feed: Iterable[bytes | None], sink: Callable[[bytes], object]) -> None:
        """Raises CommandFailed with its last words, and what `feed` and `sink` raise; it is ended then.

        After a None, `feed` is asked again only when the program has written more.
        """
        pipe = subprocess.PIPE
        try:
            child = subprocess.Popen(self.argv, env=self.environment, stdin=pipe, stdout=pipe, stderr=pipe, bufsize=0)
        except OSError as error:
            raise CommandFailed(f"{self.name} cannot be started: {error.strerror}") from error
        with child:
            try:
                errors = self._exchange(child, feed, sink)
                code = child.wait(END_SECONDS)
            except subprocess.TimeoutExpired as error:
                raise CommandFailed(f"{self.name} hangs, and was ended", timed_out=True) from error
            finally:
                child.kill()
        if code:
            words = printable(" ".join(errors.decode("utf-8", "replace").split())[-600:])
            raise CommandFailed(f"{self.name} failed (exit {code}): {words or 'it gave no reason'}")

    def output(self, given: bytes) -> bytes:
        parts: list[bytes] = []
        self.run([given], parts.append)
        return b"".join(parts)

    def _exchange(
        self, child: "subprocess.Popen[bytes]", feed: Iterable[bytes | None], sink: Callable[[bytes], object]
    ) -> bytes:
        """Until it has closed its outputs; returns the end of its error output."""
        assert child.stdin is not None
        assert child.stdout is not None
        assert child.stderr is not None
        chunks, pending, errors = (chunk for chunk in feed if chunk != b""), memoryview(b""), b""
        os.set_blocking(child.stdin.fileno(), False)
        with selectors.DefaultSelector() as selector:
            selector.register(child.stdin, selectors.EVENT_WRITE)
            selector.register(child.stdout, selectors.EVENT_READ)
            selector.register(child.stderr, selectors.EVENT_READ)
            while selector.get_map():
                ready = selector.select(SILENCE_SECONDS)
                if not ready:
                    raise subprocess.TimeoutExpired(self.name, SILENCE_SECONDS)
                for key, _ in ready:
                    if key.fileobj is child.stdin:
                        chunk: bytes | memoryview | None = pending or next(chunks, b"")
                        if chunk is None:
                            selector.unregister(child.stdin)
                            continue
                        pending = memoryview(chunk)
                        sent = _write(key.fd, pending)
                        pending = pending[sent:]
                        if not sent:
                            selector.unregister(child.stdin)
                            child.stdin.close()
                    elif not (data := os.read(key.fd, CHUNK_BYTES)):
                        selector.unregister(key.fileobj)
                    elif key.fileobj is child.stdout:
                        sink(data)
                        if not child.stdin.closed and child.stdin not in selector.get_map():
                            selector.register(child.stdin, selectors.EVENT_WRITE)
                    else:
                        errors = (errors + data)[-ERROR_BYTES:]
        return errors


def _write(descriptor: int, data: memoryview) -> int:
    """0 at the end of the input, and when the program reads no more: its exit code says why."""
    try:
        return os.write(descriptor, data)
    except BrokenPipeError:
        return 0
