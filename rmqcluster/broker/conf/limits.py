"""Tells the broker two limits that RabbitMQ does not work out itself.

One is the memory limit of its container, which is read from Linux's control groups (cgroups). The other is a limit for
free disk space that suits the size of its volume.
"""

import os
import re
from collections.abc import Iterable, Iterator
from pathlib import Path

from rmqcluster.broker.conf.operator_conf import ConfSetting

_MEMORY = "total_memory_available_override_value"
_DISK = "disk_free_limit"
_FREE_BYTES = 2_000_000_000  # how much of the volume to keep free
_FREE_SHARE = 0.2  # the share to keep free instead, if that is less


def generated(operators: Iterable[ConfSetting], volume: Path, members_per_host: int = 1) -> Iterator[str]:
    """Yield the lines for rabbitmq.conf that set the total memory and the limit for free disk space.

    A line is left out if the limit is unknown, or if the operator's settings, `operators`, have that key. The memory
    watermark, whether the operator's or RabbitMQ's default, is a share of this total memory and never above it. If
    several members share a host, each gets its part of the memory as its total, even without a cgroup's limit.
    """
    operator_keys = {setting.key.split(".")[0] for setting in operators}
    memory_bytes = memory_limit() if members_per_host == 1 else memory_share(members_per_host)
    volume_bytes = _size(volume)
    if memory_bytes is not None and _MEMORY not in operator_keys:
        yield f"{_MEMORY} = {memory_bytes}"
    if volume_bytes is not None and _DISK not in operator_keys:
        yield f"{_DISK}.absolute = {default_free_bytes(volume_bytes)}"


def default_free_bytes(volume_bytes: int) -> int:
    """Return the free space below which the disk alarm is raised, if the operator has set no limit."""
    return min(_FREE_BYTES, int(volume_bytes * _FREE_SHARE))


def memory_limit(root: Path = Path("/")) -> int | None:
    """Return the bytes of memory that the cgroups (v1 or v2) of this process allow.

    Return None if no limit can be read, or if none is below the machine's memory.
    """
    limits = [limit for file in _limit_files(root) if (limit := _limit(file)) is not None]
    return min(limits) if limits and min(limits) < _machine_memory() else None


def memory_share(members: int, root: Path = Path("/")) -> int:
    """Return the bytes of memory for one of several members on the same machine.

    The members get equal parts of what they share, which is the machine's memory or a lower limit on a parent cgroup.
    The result never exceeds the limit of this member's own cgroup.
    """
    files = [file for file in _limit_files(root) if file.exists()]
    shared_limits = [_machine_memory(), *map(_limit, files[1:])]
    own_limit = _limit(files[0]) if files else None
    if files and (inherited_limit := _inherited_limit(files[0].parent)) != own_limit:
        shared_limits.append(inherited_limit)
    share = min(limit for limit in shared_limits if limit is not None) // members
    return share if own_limit is None else min(own_limit, share)


def _machine_memory() -> int:
    return os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")


def _inherited_limit(group: Path) -> int | None:
    """Return the lowest limit of a v1 cgroup and all its parents, even those that a container cannot see.

    The result is None for cgroup v2, which does not report that figure.
    """
    line = re.search(r"(?m)^hierarchical_memory_limit ([0-9]{1,20})$", _text(group / "memory.stat"))
    return int(line[1]) if line else None


def _limit_files(root: Path) -> Iterator[Path]:
    """Yield the paths of the memory limit files of this process's cgroup, and then of each parent.

    Not all of them need exist: a container may see only its own cgroup, mounted at the top.
    """
    top = root / "sys/fs/cgroup"
    for line in _text(root / "proc/self/cgroup").splitlines():
        _, controllers, group = line.split(":", 2)
        # A line of cgroup v1 names its controllers, and the line of v2 names none.
        if controllers and "memory" not in controllers.split(","):
            continue
        base, name = (top / "memory", "memory.limit_in_bytes") if controllers else (top, "memory.max")
        own_directory = base / group.lstrip("/")
        yield from (
            directory / name for directory in (own_directory, *own_directory.parents) if directory.is_relative_to(base)
        )


def _limit(file: Path) -> int | None:
    """Return the limit in a cgroup's file, or that cgroup's `memory.high` if it is lower.

    systemd's MemoryHigh= sets the latter. Above it the kernel throttles a broker, until it looks frozen.
    """
    limits = map(_number, (file, file.with_name("memory.high")))
    return min((limit for limit in limits if limit is not None), default=None)


def _number(file: Path) -> int | None:
    """Return the number in a file, or None if it is unreadable or holds something else, such as "max"."""
    text = _text(file).strip()
    return int(text) if text.isdecimal() else None


def _text(file: Path) -> str:
    try:
        return file.read_text("utf-8", "replace")
    except OSError:
        return ""


def _size(volume: Path) -> int | None:
    """Return the total bytes of the file system that holds `volume`, or None if that is unknown."""
    try:
        stats = os.statvfs(volume)
    except OSError:
        return None
    return stats.f_blocks * stats.f_frsize or None
