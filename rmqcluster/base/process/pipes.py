"""The parent's side of one command: writes its input, keeps its output within a limit, notices its exit."""

import fcntl
import os
import selectors
import termios
from typing import Self

from rmqcluster.base.process import syscalls

_CHUNK_BYTES = 65536


class Pipes:
    """Pipes to and from one child, and the descriptor that signals its exit. Used by one thread."""

    def __init__(self, pid: int | None, input_bytes: bytes = b"", limit_bytes: int = 0) -> None:
        self._selector = selectors.PollSelector()  # unlike epoll, it takes no system call to set up
        self._input = memoryview(input_bytes)
        self._limit = limit_bytes
        self._kept: dict[int, bytearray] = {}
        self._open: set[int] = set()
        self._end: int | None = None
        self._stdin = -1
        self.child_ends: tuple[int, int, int] = (-1, -1, -1)
        if pid is None:
            self._make_pipes()
        else:
            self._watch_end(pid)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._selector.close()
        for descriptor in self._open:
            os.close(descriptor)

    @property
    def stdout(self) -> bytes:
        return bytes(self._kept[self._stdout])

    @property
    def stderr(self) -> bytes:
        return bytes(self._kept[self._stderr])

    @property
    def is_stdout_full(self) -> bool:
        return len(self._kept[self._stdout]) >= self._limit

    @property
    def has_unread_input(self) -> bool:
        """Then the child has not seen the end of its input. Only while its ends are open here, too."""
        return any(fcntl.ioctl(self.child_ends[0], termios.FIONREAD, bytes(4)))

    @property
    def sees_end(self) -> bool:
        """Does `turn` return as soon as the child exits? Not if the kernel has no pidfd."""
        return self._end is not None

    def started(self, pid: int) -> None:
        """Close the child's ends, so that we see when it closes them, and watch for its exit."""
        for descriptor in self.child_ends:
            self._close(descriptor)
        self._watch_end(pid)

    def feed(self) -> None:
        """Write as much of the input as the pipe holds, so that the child need not wait for it."""
        if self._input:
            self._write(self._stdin)

    def wake_on(self, descriptor: int) -> None:
        """Let `turn` return, once, when this descriptor of the caller's is readable."""
        self._selector.register(descriptor, selectors.EVENT_READ)

    def turn(self, seconds: float) -> list[int]:
        """Wait until a pipe is ready or the child has exited, at most so long. Returns what `wake_on` has noticed."""
        woken = []
        for key, _ in self._selector.select(seconds):
            if key.fd in self._kept and key.fd in self._open:
                self._read(key.fd)
            elif key.fd == self._stdin and self._input:
                self._write(key.fd)
            elif key.fd != self._end:
                woken.append(self._selector.unregister(key.fd).fd)
        return woken

    def drain(self) -> None:
        """Read what the child has left in the pipes; orphans that hold them open are not waited for."""
        for descriptor in self._kept:
            # A pipe holds less than 64 chunks; an orphan that keeps writing is cut off there.
            for _ in range(64):
                if descriptor not in self._open or not self._read(descriptor):
                    break

    def _make_pipes(self) -> None:
        flags = os.O_CLOEXEC
        (child_in, to_child), (self._stdout, child_out), (self._stderr, child_err) = (os.pipe2(flags) for _ in range(3))
        self.child_ends, self._stdin = (child_in, child_out, child_err), to_child
        self._open |= {child_in, to_child, self._stdout, child_out, self._stderr, child_err}
        for descriptor in (to_child, self._stdout, self._stderr):
            os.set_blocking(descriptor, False)
        for descriptor in (self._stdout, self._stderr):
            self._kept[descriptor] = bytearray()
            self._selector.register(descriptor, selectors.EVENT_READ)
        if self._input:
            self._selector.register(to_child, selectors.EVENT_WRITE)
        else:
            self._close(to_child)

    def _watch_end(self, pid: int) -> None:
        try:
            self._end = syscalls.pidfd_open(pid)
        except OSError:
            return  # collected already, or an old kernel or a container's filter: the caller polls
        self._open.add(self._end)
        self._selector.register(self._end, selectors.EVENT_READ)

    def _read(self, descriptor: int) -> bool:
        """Read once; False if there is no data now or at all."""
        try:
            data = os.read(descriptor, _CHUNK_BYTES)
        except BlockingIOError:
            return False
        if not data:
            self._close(descriptor)
            return False
        kept = self._kept[descriptor]
        if descriptor == self._stderr:  # its end says why
            kept += data
            del kept[: max(0, len(kept) - self._limit)]
        else:
            kept += data[: self._limit - len(kept)]
        return True

    def _write(self, descriptor: int) -> None:
        try:
            written = os.write(descriptor, self._input[:_CHUNK_BYTES])
        except BlockingIOError:
            return
        except BrokenPipeError:
            written = len(self._input)  # it does not read the rest; its exit status shows whether that matters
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
