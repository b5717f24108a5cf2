"""The parent's side of one child process: writes its input, keeps its output up to a limit, and notices its exit."""

import fcntl
import os
import selectors
import termios
from typing import Self

from rmqcluster.base.process import syscalls

_CHUNK_BYTES = 65536


class Pipes:
    """The pipes to and from one child, and the descriptor that signals its exit. Only one thread may use it."""

    def __init__(self, pid: int | None, input_bytes: bytes = b"", limit_bytes: int = 0) -> None:
        """Create pipes for a child that is yet to start, or with a `pid`, only watch for that process's exit.

        In the first case, start the child with `child_ends` as its stdin, stdout and stderr, and then call `started`.
        `limit_bytes` is how much of each output is kept.
        """
        self._selector = selectors.PollSelector()  # Unlike epoll, this takes no system call to set up.
        self._input = memoryview(input_bytes)
        self._limit = limit_bytes
        self._output: dict[int, bytearray] = {}  # the output so far, by the descriptor that it is read from
        self._open: set[int] = set()  # the descriptors that still have to be closed
        self._pidfd: int | None = None  # the child's pidfd, which becomes readable when it exits
        self._stdin = -1
        self.dropped_bytes = 0  # how much of stdout was past the limit
        self.child_ends: tuple[int, int, int] = (-1, -1, -1)
        if pid is None:
            self._make_pipes()
        else:
            self._watch_exit(pid)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._selector.close()
        for descriptor in self._open:
            os.close(descriptor)

    @property
    def stdout(self) -> bytes:
        return bytes(self._output[self._stdout])

    @property
    def stderr(self) -> bytes:
        return bytes(self._output[self._stderr])

    @property
    def is_stdout_full(self) -> bool:
        return len(self._output[self._stdout]) >= self._limit

    @property
    def has_unread_input(self) -> bool:
        """Whether input is still waiting in the pipe, so that the child cannot have seen its end.

        This works only while the child's ends are open in this process too, that is, without a call of `started`.
        """
        return any(fcntl.ioctl(self.child_ends[0], termios.FIONREAD, bytes(4)))

    @property
    def sees_end(self) -> bool:
        """Whether `turn` returns as soon as the child exits. That needs a pidfd; without one, the caller must poll."""
        return self._pidfd is not None

    def started(self, pid: int) -> None:
        """Close our copies of the child's ends, so that we notice when it closes them, and watch for its exit."""
        for descriptor in self.child_ends:
            self._close(descriptor)
        self._watch_exit(pid)

    def feed(self) -> None:
        """Write as much of the input as the pipe holds, so that the child need not wait for it."""
        if self._input:
            self._write(self._stdin)

    def wake_on(self, descriptor: int) -> None:
        """Make `turn` return, once, when this descriptor of the caller's becomes readable."""
        self._selector.register(descriptor, selectors.EVENT_READ)

    def turn(self, seconds: float) -> list[int]:
        """Wait up to `seconds` until a pipe is ready or the child exits, and read or write what is ready.

        Returns those descriptors from `wake_on` that have become readable.
        """
        woken = []
        for key, _ in self._selector.select(seconds):
            if key.fd in self._output and key.fd in self._open:
                self._read(key.fd)
            elif key.fd == self._stdin and self._input:
                self._write(key.fd)
            elif key.fd != self._pidfd:
                woken.append(self._selector.unregister(key.fd).fd)
        return woken

    def drain(self) -> None:
        """Read what the child has left in the pipes, without waiting for orphans that still hold them open."""
        for descriptor in self._output:
            # A pipe holds less than 64 chunks, so this limit only cuts off an orphan that keeps writing.
            for _ in range(64):
                if descriptor not in self._open or not self._read(descriptor):
                    break

    def _make_pipes(self) -> None:
        """Create the pipes for stdin, stdout and stderr, and make our ends of them non-blocking."""
        flags = os.O_CLOEXEC
        (child_in, to_child), (self._stdout, child_out), (self._stderr, child_err) = (os.pipe2(flags) for _ in range(3))
        self.child_ends = (child_in, child_out, child_err)
        self._stdin = to_child
        self._open |= {child_in, to_child, self._stdout, child_out, self._stderr, child_err}
        for descriptor in (to_child, self._stdout, self._stderr):
            os.set_blocking(descriptor, False)
        for descriptor in (self._stdout, self._stderr):
            self._output[descriptor] = bytearray()
            self._selector.register(descriptor, selectors.EVENT_READ)
        if self._input:
            self._selector.register(to_child, selectors.EVENT_WRITE)
        else:
            self._close(to_child)

    def _watch_exit(self, pid: int) -> None:
        """Make `turn` return when the process exits, if a pidfd can be opened for it."""
        try:
            self._pidfd = syscalls.pidfd_open(pid)
        except OSError:
            # The child was already collected, or an old kernel or a container's filter has no pidfd. The caller
            # then polls.
            return
        self._open.add(self._pidfd)
        self._selector.register(self._pidfd, selectors.EVENT_READ)

    def _read(self, descriptor: int) -> bool:
        """Read one chunk of output. Return False if none is available now, or if the pipe has ended."""
        try:
            data = os.read(descriptor, _CHUNK_BYTES)
        except BlockingIOError:
            return False
        if not data:
            self._close(descriptor)
            return False
        kept = self._output[descriptor]
        if descriptor == self._stderr:  # Keep the end of stderr, which says why the program failed.
            kept += data
            del kept[: max(0, len(kept) - self._limit)]
        else:
            room = self._limit - len(kept)
            kept += data[:room]
            self.dropped_bytes += max(0, len(data) - room)
        return True

    def _write(self, descriptor: int) -> None:
        """Write one chunk of the input, and close the pipe once all is written."""
        try:
            written = os.write(descriptor, self._input[:_CHUNK_BYTES])
        except BlockingIOError:
            return
        except BrokenPipeError:
            written = len(self._input)  # The child will not read the rest. Its exit status shows whether that matters.
        self._input = self._input[written:]
        if not self._input:
            self._close(descriptor)

    def _close(self, descriptor: int) -> None:
        if descriptor not in self._open:
            return
        self._open.remove(descriptor)
        if descriptor in self._selector.get_map():
            self._selector.unregister(descriptor)
        os.close(descriptor)
