"""Runs a program and streams its input and output, which may be larger than memory."""

import os
import selectors
import subprocess
from collections.abc import Callable, Generator, Iterable, Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass, field

from rmqcluster.base.text import printable
from rmqcluster.errors import CommandFailed

# A program that neither reads nor writes for this long is ended. Indexing a large table can be silent for long.
SILENCE_SECONDS = 1800.0
END_SECONDS = 30.0  # how long it may take to exit after closing its output
CHUNK_BYTES = 256 * 1024
ERROR_BYTES = 2000  # how much is kept of the end of its error output


@dataclass(frozen=True, slots=True)
class Piped:
    """A program that can be run with pipes, on this host or in a container. Error messages call it `name`."""

    name: str
    argv: Sequence[str]
    environment: Mapping[str, str] = field(repr=False)

    def run(self, feed: Iterable[bytes | None], sink: Callable[[bytes], object]) -> None:
        """Run the program, write the chunks of `feed` to its input, and pass its output to `sink`.

        `feed` may yield None to say that it has nothing yet. It is then asked again only after the program has written
        more.

        Raises CommandFailed if the program fails, with the end of its error output, or if it hangs. If `feed` or `sink`
        raises, the program is killed and the error is passed on.
        """
        with closing(self.chunks(feed)) as chunks:
            for chunk in chunks:
                sink(chunk)

    def chunks(self, feed: Iterable[bytes | None]) -> Generator[bytes, None, None]:
        """Run the program as `run` does, and yield its output. Closing the generator kills the program."""
        pipe = subprocess.PIPE
        try:
            child = subprocess.Popen(self.argv, env=self.environment, stdin=pipe, stdout=pipe, stderr=pipe, bufsize=0)
        except OSError as error:
            raise CommandFailed(f"{self.name} cannot be started: {error.strerror}") from error
        with child:
            try:
                error_output = yield from self._exchange(child, feed)
                exit_code = child.wait(END_SECONDS)
            except subprocess.TimeoutExpired as error:
                raise CommandFailed(f"{self.name} hangs, and was ended", timed_out=True) from error
            finally:
                child.kill()
        if exit_code:
            reason = printable(" ".join(error_output.decode("utf-8", "replace").split())[-600:])
            raise CommandFailed(f"{self.name} failed (exit {exit_code}): {reason or 'it gave no reason'}")

    def output(self, given: bytes) -> bytes:
        """Run the program with the input `given`, and return its whole output. Raises as `run` does."""
        parts: list[bytes] = []
        self.run([given], parts.append)
        return b"".join(parts)

    def _exchange(
        self, child: "subprocess.Popen[bytes]", feed: Iterable[bytes | None]
    ) -> Generator[bytes, None, bytes]:
        """Feed the program and yield its output until it has closed that. Return the end of its error output."""
        assert child.stdin is not None
        assert child.stdout is not None
        assert child.stderr is not None
        chunks = (chunk for chunk in feed if chunk != b"")
        pending = memoryview(b"")
        error_output = b""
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
                        if chunk is None:  # Pause the input until the program has written more.
                            selector.unregister(child.stdin)
                            continue
                        pending = memoryview(chunk)
                        sent_bytes = _write(key.fd, pending)
                        pending = pending[sent_bytes:]
                        if not sent_bytes:
                            selector.unregister(child.stdin)
                            child.stdin.close()
                    elif not (data := os.read(key.fd, CHUNK_BYTES)):
                        selector.unregister(key.fileobj)
                    elif key.fileobj is child.stdout:
                        yield data
                        if not child.stdin.closed and child.stdin not in selector.get_map():
                            selector.register(child.stdin, selectors.EVENT_WRITE)
                    else:
                        error_output = (error_output + data)[-ERROR_BYTES:]
        return error_output


def _write(descriptor: int, data: memoryview) -> int:
    """Write what the pipe takes, and return the number of bytes.

    The result is 0 at the end of the input, and also if the program has stopped reading. Its exit code then says why.
    """
    try:
        return os.write(descriptor, data)
    except BrokenPipeError:
        return 0
