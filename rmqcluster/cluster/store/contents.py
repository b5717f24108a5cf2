"""Everything under the prefix at one moment, as records, and the changes that one action makes.

An action reads and changes it like a dictionary. What it read and changed is noted: the real store lets
Redis make the changes only if all that was read is unchanged, so no condition has to be written in Lua.
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Generic, TypeVar

from rmqcluster.base.config.settings import Secret
from rmqcluster.cluster.core.model import Announcement, Claim, Lease, NameOwner, Record, StoreView
from rmqcluster.cluster.core.operations import Operation
from rmqcluster.cluster.core.records import Event
from rmqcluster.cluster.store.keys import Keys

T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class Put:
    key: str
    value: Any
    seconds: float | None  # None: until it is deleted


@dataclass(frozen=True, slots=True)
class Delete:
    key: str


@dataclass(frozen=True, slots=True)
class Add:
    key: str
    name: str


@dataclass(frozen=True, slots=True)
class Remove:
    key: str
    name: str


class NewerFormat(Exception):
    """This key holds a value that only a later rmqcluster fully understands."""


Change = Put | Delete | Add | Remove | Event


class _Value(Generic[T]):
    """The value of one key of the cluster; None if absent."""

    def __init__(self, key: str) -> None:
        self._key = key

    def __get__(self, s: "Contents", _: type) -> T | None:
        found: T | None = s.get(getattr(s.keys, self._key))
        return found


class _Names(_Value[frozenset[str]]):
    def __get__(self, s: "Contents", _: type) -> frozenset[str]:
        return s.names(getattr(s.keys, self._key))


class Contents:
    """Values by their full key; expired ones are absent. `clock` gives Redis's Unix seconds."""

    def __init__(self, keys: Keys, clock: Callable[[], float]) -> None:
        self.keys, self.clock = keys, clock
        self.values: dict[str, tuple[Any, float | None]] = {}  # with the time at which it expires
        self.newer: frozenset[str] = frozenset()  # written by a later rmqcluster: not ours to change
        self.foreign: dict[str, Any] = {}  # unsigned, or signed with another cookie: never trusted, but not ignored
        self.signers: dict[str, Secret] = {}  # the cookie of each signed value
        self.strange: list[Remove] = []  # invalid node names, to be removed from the sets of names
        self.warnings: tuple[str, ...] = ()  # about values that could not be used
        self.begin()

    def begin(self) -> None:
        """Start the next action: nothing read, nothing changed."""
        self.looked_at: dict[str, bool] = {}  # key -> whether its value mattered, not only its presence
        self.changes: list[Change] = []

    def get(self, key: str) -> Any:
        self.looked_at[key] = True
        return self._live(key)

    def has(self, key: str) -> bool:
        self.looked_at.setdefault(key, False)
        return self._live(key) is not None or key in self.foreign or key in self.newer

    def put(self, key: str, value: Any, seconds: float | None = None) -> None:
        """Raises NewerFormat where a later rmqcluster wrote a value for all; a node's own keys belong to that node."""
        if key in self.newer and not key.startswith(self.keys.owner("").removesuffix("owner")[:-1]):
            raise NewerFormat(key)
        self.values[key] = (value, None if seconds is None else self.clock() + seconds)
        self.changes.append(Put(key, value, seconds))

    def drop(self, *keys: str) -> None:
        for key in keys:
            self.values.pop(key, None)
            self.changes.append(Delete(key))

    def names(self, key: str) -> frozenset[str]:
        return frozenset(self.get(key) or ())

    def add(self, key: str, name: str) -> None:
        if name not in self.names(key):
            self.values[key] = (self.names(key) | {name}, None)
            self.changes.append(Add(key, name))

    def remove(self, key: str, name: str) -> None:
        if name in self.names(key):
            self.values[key] = (self.names(key) - {name}, None)
            self.changes.append(Remove(key, name))

    def tell(self, event: Event) -> None:
        self.changes.append(event)

    def seconds_left(self, key: str) -> float | None:
        """Seconds until the key expires; None if it is absent or has no TTL."""
        _, until = self.values.get(key, (None, None))
        left = None if until is None else until - self.clock()
        return left if left is not None and left > 0 else None

    def _live(self, key: str) -> Any:
        value, until = self.values.get(key, (None, None))
        return value if until is None or until > self.clock() else None

    members, known = _Names("members"), _Names("known")
    master = _Value[str]("master")
    record, claim, lease = _Value[Record]("record"), _Value[Claim]("founding"), _Value[Lease]("lease")
    operation = _Value[Operation]("operation")

    @property
    def epoch(self) -> int:
        return int(self.get(self.keys.epoch) or 0)

    @property
    def roll_call_seconds(self) -> float | None:
        """How long ago the roll call began; None before any node has announced itself."""
        began: float | None = self.get(self.keys.roll_call)
        return None if began is None else self.clock() - began

    @property
    def announcements(self) -> dict[str, Announcement]:
        found = {name: self.get(self.keys.announcement(name)) for name in sorted(self.known)}
        return {name: said for name, said in found.items() if said is not None}

    def owner(self, node: str) -> NameOwner | None:
        found: NameOwner | None = self.get(self.keys.owner(node))
        return found

    def has_heartbeat(self, node: str) -> bool:
        """A heartbeat without any other key of the node was made by hand, and may never expire."""
        beside = self.has(self.keys.announcement(node)) or self.has(self.keys.owner(node))
        return beside and self.has(self.keys.heartbeat(node))

    def written(self, node: str) -> float:
        """Unix seconds of the last write of `node`; 0 when none is known."""
        return float(self.get(self.keys.written(node)) or 0.0)

    def went_back(self, node: str, seen: float) -> bool:
        """Is a write of `node` missing that was there before? An emptied Redis has none at all."""
        return 0 < self.written(node) < seen and node in self.members | self.known


def view_of(s: Contents, node: str) -> StoreView:
    """For the member `node`. A heartbeat counts only beside a signed announcement."""
    keys, names = s.keys, sorted(s.members | s.known)
    announcements: dict[str, Announcement] = {n: said for n in names if (said := s.get(keys.announcement(n)))}
    heartbeats = {n: left for n in announcements if (left := s.seconds_left(keys.heartbeat(n)))}
    operation = s.operation
    ends = [s.seconds_left(key) for key in (keys.founding, keys.lease, keys.operation) if s.has(key)]
    ends += heartbeats.values()
    return StoreView(
        members=s.members,
        master=s.master,
        record=s.record,
        claim=s.claim,
        lease=s.lease,
        operation=operation,
        operation_left_seconds=s.seconds_left(keys.operation) or 0.0,
        operation_age_seconds=max(0.0, s.clock() - operation.since) if operation is not None else 0.0,
        owner=s.owner(node),
        announcements=announcements,
        strangers=frozenset(n for n in names if keys.announcement(n) in s.foreign),
        record_is_foreign=keys.record in s.foreign,
        heartbeats=heartbeats,
        generations={n: counted for n in names if (counted := s.get(keys.generation(n))) is not None},
        written={n: at for n in names if (at := s.written(n)) > 0},
        epoch=s.epoch,
        roll_call_seconds=max(0.0, s.roll_call_seconds or 0.0),
        went_back_epoch=s.get(keys.went_back),
        paused=s.get(keys.paused),
        change=s.get(keys.change),
        schedulers=s.get(keys.schedulers),
        next_expiry_seconds=min((end for end in ends if end is not None), default=None),
    )
