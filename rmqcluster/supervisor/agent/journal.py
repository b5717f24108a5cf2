"""The supervisor's log on standard output, which also carries the broker's output.

Lines go through a bounded queue to one writer thread. If standard output is blocked or closed, lines are dropped and
counted, so that logging can never delay a heartbeat.
"""

import json
import os
import queue
import re
import sys
import threading
import traceback
from collections import Counter
from datetime import UTC, datetime

from rmqcluster.base.text import printable
from rmqcluster.cluster.core import records

QUEUE_LIMIT = 2000
ERROR = 3
WARNING = 4
INFO = 6
# RabbitMQ's levels are syslog's. An emergency becomes an alert, since journald would write it to every terminal.
_OF_LEVEL = {"emergency": 1, "alert": 1, "critical": 2, "error": 3, "warning": 4, "notice": 5, "info": 6, "debug": 7}
_NAMES = {priority: name for name, priority in _OF_LEVEL.items()}
_LEVEL = re.compile(r'\S+ \S+ \[(\w+)\]|\{.*?"level":"(\w+)"')  # in RabbitMQ's text and JSON formats
_ERRORS = ("bug", "crash", "exit", "held", "refused", "twin", records.DAMAGED, records.DISK_FAILED)
_WARNINGS = ("failed", "interrupted", "kill", "suspect", "trouble", "warning")
_BAD_STATES = (records.FROZEN, records.NO_MAJORITY, records.OLD_DISK, records.SET_ASIDE)
_OF_KIND = dict.fromkeys(_ERRORS, ERROR) | dict.fromkeys((*_WARNINGS, *_BAD_STATES), WARNING)


class Journal:
    """A log that neither raises nor blocks. `actor` is the node's name, and `style` is "json" or else plain text."""

    def __init__(self, actor: str, style: str) -> None:
        self.actor = actor
        self.style = style
        self._has_priorities = logs_to_journald()
        self._queue: queue.Queue[str | None] = queue.Queue(QUEUE_LIMIT)
        self._lost = 0  # lines that were dropped and not reported yet
        self.bugs: Counter[str] = Counter()  # how often each kind of unexpected error occurred
        self._thread = threading.Thread(target=self._write, name="journal", daemon=True)

    def start(self) -> None:
        self._thread.start()

    def stop(self, seconds: float = 1.0) -> None:
        """Write the queued lines and end the thread, waiting at most `seconds`.

        If the queue is full, give up at once.
        """
        try:
            self._queue.put_nowait(None)
        except queue.Full:
            return
        self._thread.join(seconds)

    def say(self, text: str, *, kind: str = "note", rule: int = 0, epoch: int = 0) -> None:
        """Log one line. `rule` is the number of the rule that led to it, if any."""
        now = datetime.now(UTC)
        if self.style == "json":
            record = {"time": now.isoformat(), "node": self.actor, "kind": kind, "text": printable(text)}
            line = json.dumps(record | {"rule": rule, "epoch": epoch, "level": level_of(kind, text)})
        else:
            rule_label = f" [{rule}]" if rule else ""
            line = f"{now:%Y-%m-%dT%H:%M:%S.%f}"[:-3] + f"Z rmqcluster {kind}{rule_label} {printable(text)}"
        self._put(self._prefix(kind, text) + line)

    def bug(self, where: str, error: Exception) -> str:
        """Count an unexpected error, and log its traceback the first time that it occurs.

        Returns a short description with its type and place, by which errors are also told apart.
        """
        frames = traceback.extract_tb(error.__traceback__)
        place = f" ({frames[-1].filename.rpartition('rmqcluster/')[2]}:{frames[-1].lineno})" if frames else ""
        kind = f"a bug in {where}: {type(error).__name__}{place}"
        self.bugs[kind] += 1
        if self.bugs[kind] == 1:
            for line in (kind, *"".join(traceback.format_exception(error)).splitlines()):
                self.say(line, kind="bug")
        return kind

    def broker_line(self, line: str) -> None:
        """Pass on a line of the broker's output. In text style it gets no prefix, since it has its own."""
        if self.style == "json":
            self.say(line, kind="broker")
        else:
            self._put(self._prefix("broker", line) + printable(line))

    def _prefix(self, kind: str, text: str) -> str:
        """Return the mark from which journald takes a line's priority, or "" if the log goes elsewhere."""
        return f"<{priority_of(kind, text)}>" if self._has_priorities else ""

    def _put(self, line: str) -> None:
        try:
            self._queue.put_nowait(line)
        except queue.Full:
            self._lost += 1

    def _write(self) -> None:
        """Write queued lines to standard output until `stop` queues None. This is the writer thread."""
        while (line := self._queue.get()) is not None:
            if self._lost:
                line = f"{line}\n({self._lost} log lines were lost: standard output was blocked)"
                self._lost = 0
            try:
                sys.stdout.write(line + "\n")
                sys.stdout.flush()
            except (OSError, ValueError):
                self._lost += 1


def priority_of(kind: str, text: str) -> int:
    """Return the priority of a line of this kind. A line of the kind "broker" names its own."""
    if kind == "broker" and (level := _LEVEL.match(text)):
        return _OF_LEVEL.get(level[1] or level[2], INFO)
    return _OF_KIND.get(kind, INFO)


def level_of(kind: str, text: str) -> str:
    """Return the name of that priority, such as "warning"."""
    return _NAMES[priority_of(kind, text)]


def logs_to_journald() -> bool:
    """Tell whether standard output is the stream that systemd names. A redirected child inherits the variable too."""
    try:
        output = os.fstat(1)
    except OSError:
        return False
    return os.environ.get("JOURNAL_STREAM") == f"{output.st_dev}:{output.st_ino}"
