"""Sizes the write-ahead log of quorum queues to the broker's memory.

Whatever is in that log is also in memory, and stays there until a full log has been written to the queues' own files.
A member that receives a backlog fills the next log meanwhile. RabbitMQ's 512 MiB then raise the memory alarm of a small
broker, which blocks the publishers of the whole cluster.
"""

import re
from collections.abc import Iterable, Mapping

from rmqcluster.broker.conf.operator_conf import ConfSetting
from rmqcluster.broker.version import as_numbers
from rmqcluster.cluster.core.queues.room import WAL_BYTES

KEY = "raft.wal_max_size_bytes"
KEY_FROM_4_3 = "quorum_queue.wal_max_size_bytes"  # 4.3 still accepts the other key, but ignores it
WATERMARK = 0.6  # the usual share of the memory at which the alarm is raised
ALARM_SHARE = 1 / 32 / WATERMARK  # the log's share of the memory below the alarm: 64 MiB for a limit of 2 GiB
BYTES_MIN = 16 * 2**20
_SIZE = re.compile(r"([0-9]{1,20})(?:([kmgt])(ib?|b)?)?", re.IGNORECASE)
_SHARE = re.compile(r"[01]?\.[0-9]{1,20}")


def generated(operators: Iterable[ConfSetting], version: str | None, memory_bytes: int) -> str:
    """Return the line that sets the log's size, or "" if the operator has set it or RabbitMQ's default is small enough.

    On 4.3, the operator's value for the earlier key is carried over to the new one.
    """
    key = KEY_FROM_4_3 if (as_numbers(version) or (0, 0)) >= (4, 3) else KEY
    own_values = {setting.key: setting.value for setting in operators}
    if key in own_values:
        return ""
    if KEY in own_values:
        return f"{key} = {own_values[KEY]}\n"
    size = max(BYTES_MIN, round(_alarm_bytes(own_values, memory_bytes) * ALARM_SHARE))
    return f"{key} = {size}\n" if size < WAL_BYTES else ""


def _alarm_bytes(own_values: Mapping[str, str], memory_bytes: int) -> float:
    """Return the memory at which the broker raises its alarm. A value that cannot be read here counts as not set."""
    total_bytes = _size(own_values.get("total_memory_available_override_value", "")) or memory_bytes
    if absolute_bytes := _size(own_values.get("vm_memory_high_watermark.absolute", "")):
        return min(absolute_bytes, total_bytes)
    share = own_values.get("vm_memory_high_watermark.relative", "")
    return total_bytes * (float(share) if _SHARE.fullmatch(share) else WATERMARK)


def _size(text: str) -> int | None:
    """Parse a size such as "2GB" or "512MiB", or return None. For RabbitMQ, only units like "GB" are decimal."""
    if (match := _SIZE.fullmatch(text)) is None:
        return None
    number, prefix, suffix = match.groups("")
    base = 1000 if suffix.lower() == "b" else 1024
    exponent = "kmgt".index(prefix.lower()) + 1 if prefix else 0
    return int(int(number) * base**exponent)
