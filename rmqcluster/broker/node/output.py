"""Reads the broker's output line by line, forwards it to our log, and keeps some of it to explain an exit.

Reading never blocks and never stops, because a broker whose pipe is full would hang. For the same reason `forward` must
not block, even if nobody reads our own output.
"""

import os
import re
from collections import deque
from collections.abc import Callable

from rmqcluster.broker.account import MONITOR_USER
from rmqcluster.broker.node.reason import is_telling

LINES_KEPT = 200
TELLING_KEPT = 80
LINE_CHARACTERS_MAX = 2000
_READS_PER_TURN = 16  # reads of 64 KiB in one call, so that a flood of output cannot hold up the loop
# These lines are dropped. RabbitMQ 4.3 logs one for each request of a supervisor, at the level at which operators
# want to see their own clients.
_OWN_LOGIN = f"User '{MONITOR_USER}' authenticated successfully"
_ESCAPES = re.compile(r"\x1b\[[0-9;]*[A-Za-z]")
_CONTROL = re.compile(r"[\x00-\x08\x0b-\x1f\x7f]")


class Tail:
    """The lines that may explain an exit: the last ones, and the first *telling* ones, which report an error.

    The last lines alone would not do, because RabbitMQ 3.10 prints hundreds more after the reason for its exit.
    """

    def __init__(self) -> None:
        self._last: deque[str] = deque(maxlen=LINES_KEPT)
        self._telling: list[str] = []
        self._lines_to_keep = 0

    def add(self, line: str) -> None:
        self._last.append(line)
        if is_telling(line):
            self._lines_to_keep = 8  # the details come in the next lines
        if self._lines_to_keep > 0 and len(self._telling) < TELLING_KEPT:
            self._telling.append(line)
            self._lines_to_keep -= 1

    def clear(self) -> None:
        self._last.clear()
        self._telling.clear()
        self._lines_to_keep = 0

    def lines(self) -> list[str]:
        """Return the telling lines, followed by the last ones."""
        return [*self._telling, *self._last]


class OutputPipe:
    """The pipe for the broker's output, which is reused for every boot.

    Register `fileno()` with the selector once, and call `on_readable()` whenever it has data.
    """

    def __init__(self, forward: Callable[[str], None]) -> None:
        self._read_end, self.write_end = os.pipe()
        os.set_blocking(self._read_end, False)
        self._forward = forward
        self._partial = b""
        self.tail = Tail()

    def fileno(self) -> int:
        return self._read_end

    def on_readable(self) -> None:
        """Read the available output, up to a limit for one call, and handle each complete line.

        An overlong line may be handled in several pieces, each of which is cut to LINE_CHARACTERS_MAX.
        """
        for _ in range(_READS_PER_TURN):
            try:
                chunk = os.read(self._read_end, 65536)
            except BlockingIOError:
                return
            *complete_lines, self._partial = (self._partial + chunk).split(b"\n")
            for raw in complete_lines:
                self._take(raw)
            if len(self._partial) > 2 * LINE_CHARACTERS_MAX:
                self._take(self._partial)
                self._partial = b""

    def _take(self, raw: bytes) -> None:
        """Keep and forward one line, unless it only reports a supervisor's own login."""
        line = clean(raw)
        # Match only at the end of the line, so that a client cannot hide its attempts by putting this text into a
        # user name.
        if line.endswith(_OWN_LOGIN):
            return
        self.tail.add(line)
        self._forward(line)

    def tell(self, line: str) -> None:
        """Forward a message of our own about the broker. It is not kept in `tail`."""
        self._forward(line)

    def close(self) -> None:
        os.close(self._read_end)
        os.close(self.write_end)


def clean(raw: bytes) -> str:
    """Decode a line, remove its colours, replace its control characters, and limit its length."""
    text = _ESCAPES.sub("", raw[: 4 * LINE_CHARACTERS_MAX].decode("utf-8", errors="replace"))
    return _CONTROL.sub("�", text.rstrip("\r"))[:LINE_CHARACTERS_MAX]
