"""Limits that RabbitMQ does not detect: the memory limit of its container, and the size of a small volume."""

import os
import re
from collections.abc import Iterable, Iterator
from pathlib import Path

from rmqcluster.broker.conf.operator_conf import ConfSetting

_MEMORY, _DISK = "total_memory_available_override_value", "disk_free_limit"
_FREE_BYTES, _FREE_SHARE = 2_000_000_000, 0.2  # keep so much of the volume free, or this share of a small one


def generated(operators: Iterable[ConfSetting], volume: Path, members_per_host: int = 1) -> Iterator[str]:
    """Lines for the broker's configuration. The operator's own settings are left alone, and so are unknown limits.

    The watermark, the operator's or RabbitMQ's own, is a share of this memory, and never above it.
    """
    given = {one.key.split(".")[0] for one in operators}
    memory = memory_limit() if members_per_host == 1 else memory_share(members_per_host)
    disk = _size(volume)
    if memory is not None and _MEMORY not in given:
        yield f"{_MEMORY} = {memory}"
    if disk is not None and _DISK not in given:
        yield f"{_DISK}.absolute = {default_free_bytes(disk)}"


def default_free_bytes(volume_bytes: int) -> int:
    """The free space below which the disk alarm is raised, unless the operator has set a limit."""
    return min(_FREE_BYTES, int(volume_bytes * _FREE_SHARE))


def memory_limit(root: Path = Path("/")) -> int | None:
    """Bytes that the control groups of this process allow, v1 or v2; None if unlimited or not readable."""
    found = [limit for file in _limit_files(root) if (limit := _number(file)) is not None]
    return min(found) if found and min(found) < _machine_memory() else None


def memory_share(members: int, root: Path = Path("/")) -> int:
    """Return the bytes for one of several members: its part of what they share, within the limit of its own group."""
    files = [file for file in _limit_files(root) if file.exists()]
    shared = [_machine_memory(), *map(_number, files[1:])]
    own = _number(files[0]) if files else None
    if files and (inherited := _inherited_limit(files[0].parent)) != own:
        shared.append(inherited)
    share = min(limit for limit in shared if limit is not None) // members
    return share if own is None else min(own, share)


def _machine_memory() -> int:
    return os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")


def _inherited_limit(group: Path) -> int | None:
    """Read the smallest limit of a v1 group and those above it, which a container cannot see. v2 does not tell it."""
    line = re.search(r"(?m)^hierarchical_memory_limit ([0-9]{1,20})$", _text(group / "memory.stat"))
    return int(line[1]) if line else None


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
