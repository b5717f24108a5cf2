"""Tells which host has the valid copy of a member's data, and whether that can move to another. Pure.

A move marks the arriving copy first. With the member stopped and the copy complete, both ends get the same token, the
old one last, and then the new one loses its mark. So at most one copy can start, wherever the move breaks off.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from enum import StrEnum, auto
from typing import Any

from rmqcluster.base.amounts import mebibytes
from rmqcluster.base.reports import known_fields

SPARE_SHARE = 0.1  # of the data's size, for what arrives during the copy
_NEEDED = ("role", "token", "size_bytes", "free_bytes", "has_archives", "unmovable")


class Role(StrEnum):
    """What a host has of a member's data."""

    NOTHING = auto()
    UNMARKED = auto()  # data on which the member would start
    ARRIVING = auto()
    LEFT = auto()


@dataclass(frozen=True, slots=True)
class DataCopy:
    """A member's data on one host. The fields after `token` are filled in only by an inspection."""

    role: Role = Role.NOTHING
    token: str = ""
    size_bytes: int = 0
    free_bytes: int = 0
    has_archives: bool = False  # data was moved aside here, which nothing may delete
    unmovable: Sequence[str] = ()  # a line for each file that could not be copied
    storage: str = ""  # equal on two hosts that see the very same files

    @classmethod
    def from_json(cls, document: Mapping[str, Any]) -> "DataCopy":
        """Read the report of any release. Raises KeyError if it lacks a field without which a move could lose data."""
        if missing := [name for name in _NEEDED if name not in document]:
            raise KeyError(", ".join(missing))
        return replace(cls(**known_fields(cls, document)), role=Role(document["role"]))

    @property
    def is_marked(self) -> bool:
        return self.role in (Role.ARRIVING, Role.LEFT)


def holder(copies: Mapping[str, DataCopy], target: str) -> str | None:
    """Return the host with the valid copy, or None if none of these has it.

    If the target has unmarked data as well as another host, `refusals` stops the move, unless they share the storage.
    """
    unmarked = [host for host, copy in copies.items() if copy.role is Role.UNMARKED]
    if unmarked:
        others = [host for host in unmarked if not _is_same(copies[host], copies[target]) and host != target]
        return next(iter(others), target)
    given_up = {copy.token for copy in copies.values() if copy.role is Role.LEFT}
    return next((host for host, copy in copies.items() if copy.role is Role.ARRIVING and copy.token in given_up), None)


def refusals(copies: Mapping[str, DataCopy], target: str) -> Iterator[str]:
    """Yield why the member cannot be brought to the target with all its data. The copies have to be inspected."""
    source = holder(copies, target)
    arrival = copies[target]
    if source is None and arrival.is_marked:
        what = "an old copy" if arrival.role is Role.LEFT else "an unfinished copy"
        yield (
            f"{target} has only {what} of its data. Bring back the other host of the move. "
            "If that is gone for good, see docs/scale.md#move-a-member-to-another-host"
        )
    if source in (None, target):
        return
    assert source is not None
    if arrival.role is Role.UNMARKED or (arrival.has_archives and not arrival.is_marked):
        yield f"{target} has earlier data, which would be overwritten. Remove it there, or move it away"
    yield from (f"on {source}, {line}" for line in copies[source].unmovable)
    needed_bytes = copies[source].size_bytes * (1 + SPARE_SHARE) - arrival.size_bytes
    if needed_bytes > arrival.free_bytes:
        yield (
            f"its data needs {mebibytes(needed_bytes)} on {target}, where {mebibytes(arrival.free_bytes)} "
            "are free. Make room there"
        )


def _is_same(first: DataCopy, second: DataCopy) -> bool:
    return bool(first.storage) and first.storage == second.storage
