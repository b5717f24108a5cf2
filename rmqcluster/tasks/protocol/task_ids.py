"""Creates the ids of tasks. An id also encodes how many of the task's arguments were given by position.

That number lets arguments follow a parameter that is renamed (see `positions`). The payload, which has all arguments
by name, cannot hold it: earlier workers would pass it to the function, and earlier clients compare payloads byte by
byte. An id, however, is stored and forwarded unchanged by every release.

For the same reason, its first bit says whether the submitter knows the exact form of values (see `extended`).
"""

import os
import time

POSITIONAL_MAX = 255
_VERSION = 12  # where the UUID's version is among the 32 hexadecimal digits
_COUNT = slice(18, 20)  # where the number of positional arguments is
_CUSTOM = "8"  # the UUID version of an id with that number


def new_id(positional: int = 0) -> str:
    """Return a new task id, as the 32 hexadecimal digits of a UUID.

    It begins with the time, so that ids of the same moment are close together in an index, and the rest is random.
    Nothing relies on the order of ids.
    """
    milliseconds = time.time_ns() // 1_000_000
    value = 1 << 127 | milliseconds << 80 | int.from_bytes(os.urandom(10))
    digits = f"{value & ~(0x3 << 62) | 0x2 << 62:032x}"  # sets the two bits of the UUID's variant
    count = f"{min(positional, POSITIONAL_MAX):02x}"
    return digits[:_VERSION] + _CUSTOM + digits[_VERSION + 1 : _COUNT.start] + count + digits[_COUNT.stop :]


def is_from_earlier_release(task_id: str) -> bool:
    """Tell whether a release up to 0.18 has submitted the task."""
    return len(task_id) == 32 and not (task_id[_VERSION] == _CUSTOM and task_id[0] >= "8")


def positional_of(task_id: str) -> int:
    """Return how many of the task's arguments were given by position. It is 0 for ids of releases before 0.13."""
    return int(task_id[_COUNT], 16) if len(task_id) == 32 and task_id[_VERSION] == _CUSTOM else 0
