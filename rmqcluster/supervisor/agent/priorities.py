"""Gives the lines of the log their syslog priorities, so that `journalctl --priority=warning` shows what went wrong."""

import os
import re

from rmqcluster.cluster.core import records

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
