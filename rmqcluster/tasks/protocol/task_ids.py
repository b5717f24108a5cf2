"""The id of a task, which also says how many of its arguments were given by position.

A payload has all arguments by name. It cannot hold that number: earlier workers would pass it to the function, and
earlier clients compare payloads byte by byte. Every release stores and forwards an id as it is.
"""

import os
import time

POSITIONAL_MAX = 255
_VERSION, _COUNT = 12, slice(18, 20)  # among the hexadecimal digits
_PLAIN, _CUSTOM = "7", "8"  # versions of a UUID


def new_id(positional: int = 0) -> str:
    """A UUID that is random, and near those of the same time in an index. Nothing is ordered by it."""
    milliseconds = time.time_ns() // 1_000_000
    value = milliseconds << 80 | int.from_bytes(os.urandom(10))
    digits = f"{value & ~(0x3 << 62) | 0x2 << 62:032x}"
    version, count = (_CUSTOM, f"{min(positional, POSITIONAL_MAX):02x}") if positional else (_PLAIN, digits[_COUNT])
    return digits[:_VERSION] + version + digits[_VERSION + 1 : _COUNT.start] + count + digits[_COUNT.stop :]


def positional_of(task_id: str) -> int:
    """0 for the ids of releases before 0.13."""
    return int(task_id[_COUNT], 16) if len(task_id) == 32 and task_id[_VERSION] == _CUSTOM else 0
