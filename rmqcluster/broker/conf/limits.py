"""Limits that RabbitMQ does not detect: the memory limit of its container, and the size of a small volume."""

import os
from collections.abc import Iterable, Iterator
from pathlib import Path

from rmqcluster.broker.conf.operator_conf import ConfSetting

_MEMORY, _DISK = "total_memory_available_override_value", "disk_free_limit"
_FREE_BYTES, _FREE_SHARE = 2_000_000_000, 0.2  # keep so much of the volume free, or this share of a small one


def generated(operators: Iterable[ConfSetting], volume: Path) -> Iterator[str]:
    """Lines for the broker's configuration. The operator's own settings are left alone, and so are unknown limits.

    The watermark, the operator's or RabbitMQ's own, is a share of this memory, and never above it.
    """
    given = {one.key.split(".")[0] for one in operators}
    memory, disk = memory_limit(), _size(volume)
    if memory is not None and _MEMORY not in given:
        yield f"{_MEMORY} = {memory}"
    if disk is not None and _DISK not in given:
        yield f"{_DISK}.absolute = {default_free_bytes(disk)}"


def default_free_bytes(volume_bytes: int) -> int:
    """The free space below which the disk alarm is raised, unless the operator has set a limit."""
    return min(_FREE_BYTES, int(volume_bytes * _FREE_SHARE))


def memory_limit(root: Path = Path("/")) -> int | None:
    """Bytes that the control groups of this process allow, v1 or v2; None if unlimited or not readable."""
    machine = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
    found = [limit for file in _limit_files(root) if (limit := _number(file)) is not None]
    return min(found) if found and min(found) < machine else None


def _limit_files(root: Path) -> Iterator[Path]:
    """The limit files of its own group and of all above it. In a container only its own may be visible, at the top."""
    top = root / "sys/fs/cgroup"
    for line in _text(root / "proc/self/cgroup").splitlines():
        _, controllers, group = line.split(":", 2)
        if controllers and "memory" not in controllers.split(","):
            continue
        base, name = (top / "memory", "memory.limit_in_bytes") if controllers else (top, "memory.max")
        own = base / group.lstrip("/")
        yield from (one / name for one in (own, *own.parents) if one.is_relative_to(base))


def _number(file: Path) -> int | None:
    text = _text(file).strip()
    return int(text) if text.isdecimal() else None


def _text(file: Path) -> str:
    try:
        return file.read_text("utf-8", "replace")
    except OSError:
        return ""


def _size(volume: Path) -> int | None:
    try:
        found = os.statvfs(volume)
    except OSError:
        return None
    return found.f_blocks * found.f_frsize or None
