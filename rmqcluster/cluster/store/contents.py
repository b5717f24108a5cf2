"""An in-memory copy of the cluster's keys in Redis, on which actions are carried out.

An action reads and changes a `Contents` like a dictionary, which logs the keys that were read and the changes that were
made. `RedisStore` then has Redis make those changes, but only if none of the keys that were read has changed meanwhile.
This is optimistic locking, and it means that no action's condition has to be written in Lua.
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
    """A change that sets a key."""

    key: str
    value: Any
    seconds: float | None  # its time to live; None if it never expires


@dataclass(frozen=True, slots=True)
class Delete:
    """A change that deletes a key."""

    key: str


@dataclass(frozen=True, slots=True)
class Add:
    """A change that adds a node name to a set."""

    key: str
    name: str


@dataclass(frozen=True, slots=True)
class Remove:
    """A change that removes a node name from a set."""

    key: str
    name: str


class NewerFormat(Exception):
    """An action tried to overwrite a value that only a later release fully understands."""


Change = Put | Delete | Add | Remove | Event


class _Value(Generic[T]):
    """A descriptor that reads one key of a `Contents`, or gives None. `key` is the name of an attribute of `Keys`."""

    def __init__(self, key: str) -> None:
        self._key = key

    def __get__(self, s: "Contents", _: type) -> T | None:
        value: T | None = s.get(getattr(s.keys, self._key))
        return value


class _Names(_Value[frozenset[str]]):
    """A descriptor like `_Value` for a set of node names. An absent key reads as the empty set."""

    def __get__(self, s: "Contents", _: type) -> frozenset[str]:
        return s.names(getattr(s.keys, self._key))


class Contents:
    """The decoded values of one reading of Redis, by their full key, with a log of one action's reads and changes.

    An expired value reads as absent. `clock` returns Redis' time in Unix seconds.
    """

    def __init__(self, keys: Keys, clock: Callable[[], float]) -> None:
        self.keys = keys
        self.clock = clock
        self.values: dict[str, tuple[Any, float | None]] = {}  # each value, with the time at which it expires
        self.newer: frozenset[str] = frozenset()  # keys in a later release's format; see `put`
        # Values that are unsigned, or signed with another cookie. They are never trusted, but can be a reason for
        # caution.
        self.foreign: dict[str, Any] = {}
        self.signers: dict[str, Secret] = {}  # the cookie of each signed value
        self.strange: list[Remove] = []  # invalid node names, to be removed from the sets of names
        self.warnings: tuple[str, ...] = ()  # about values that could not be used
        self.begin()

    def begin(self) -> None:
        """Clear the log of reads and changes, for the next action."""
        self.looked_at: dict[str, bool] = {}  # key -> whether its value mattered, not only its presence
        self.changes: list[Change] = []

    def get(self, key: str) -> Any:
        """Return the key's value, or None. The action's write then requires that this value is unchanged."""
        self.looked_at[key] = True
        return self._live(key)

    def has(self, key: str) -> bool:
        """Tell whether the key exists, even with a foreign value or one in a later format.

        The action's write then depends only on the key's presence, so the key may be renewed meanwhile.
        """
        self.looked_at.setdefault(key, False)
        return self._live(key) is not None or key in self.foreign or key in self.newer

    def put(self, key: str, value: Any, seconds: float | None = None) -> None:
        """Set a key, which expires after `seconds` if they are given.

        Raises NewerFormat if the key's present value is in a later release's format. That does not apply to the keys of
        a single node, since only that node sets them.
        """
        if key in self.newer:
            node_keys_prefix = self.keys.owner("").removesuffix("owner")[:-1]  # "PREFIX:node:"
            if not key.startswith(node_keys_prefix):
                raise NewerFormat(key)
        self.values[key] = (value, None if seconds is None else self.clock() + seconds)
        self.changes.append(Put(key, value, seconds))

    def drop(self, *keys: str) -> None:
        """Delete these keys, even if a value is in a later release's format."""
        for key in keys:
            self.values.pop(key, None)
            self.changes.append(Delete(key))

    def names(self, key: str) -> frozenset[str]:
        """Return the node names in the set at `key`."""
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
        """Add an event to the history, in the same atomic write as the action's other changes."""
        self.changes.append(event)

    def seconds_left(self, key: str) -> float | None:
        """Return the seconds until the key expires, or None if it is absent or has no TTL. This read is not logged."""
        _, until = self.values.get(key, (None, None))
        seconds = None if until is None else until - self.clock()
        return seconds if seconds is not None and seconds > 0 else None

    def _live(self, key: str) -> Any:
        """Return the key's value unless it has expired, without logging the read."""
        value, until = self.values.get(key, (None, None))
        return value if until is None or until > self.clock() else None

    # `KEYS` in `keys.py` says what each of these means.
    members = _Names("members")
    known = _Names("known")
    master = _Value[str]("master")
    record = _Value[Record]("record")
    claim = _Value[Claim]("founding")
    lease = _Value[Lease]("lease")
    operation = _Value[Operation]("operation")

    @property
    def epoch(self) -> int:
        return int(self.get(self.keys.epoch) or 0)

    @property
    def roll_call_seconds(self) -> float | None:
        """How long ago the latest roll call began, or None if Redis has no record of one."""
        began_at: float | None = self.get(self.keys.roll_call)
        return None if began_at is None else self.clock() - began_at

    @property
    def announcements(self) -> dict[str, Announcement]:
        """The valid announcements of the known nodes, by node name."""
        by_node = {name: self.get(self.keys.announcement(name)) for name in sorted(self.known)}
        return {name: announcement for name, announcement in by_node.items() if announcement is not None}

    def owner(self, node: str) -> NameOwner | None:
        """Return the instance that currently uses this node name, if any."""
        owner: NameOwner | None = self.get(self.keys.owner(node))
        return owner

    def has_heartbeat(self, node: str) -> bool:
        """Tell whether the node has a heartbeat, and also an announcement or an owner.

        A heartbeat without either of those was written by hand, and may never expire.
        """
        has_other_key = self.has(self.keys.announcement(node)) or self.has(self.keys.owner(node))
        return has_other_key and self.has(self.keys.heartbeat(node))

    def written(self, node: str) -> float:
        """Return the time of the node's last write in Unix seconds, or 0 if none is recorded."""
        return float(self.get(self.keys.written(node)) or 0.0)

    def went_back(self, node: str, seen: float) -> bool:
        """Tell whether Redis has gone back to an older copy, in which the node's last write is earlier than `seen`.

        A Redis that was emptied does not count: it has no write of the node at all.
        """
        return 0 < self.written(node) < seen and node in self.members | self.known


def view_of(s: Contents, node: str) -> StoreView:
    """Summarise the reading `s` as the immutable view on which the member `node` decides.

    Heartbeats are unsigned, so one counts only if its node also has a signed announcement.
    """
    keys = s.keys
    names = sorted(s.members | s.known)
    announcements: dict[str, Announcement] = {
        name: announcement for name in names if (announcement := s.get(keys.announcement(name)))
    }
    heartbeats = {name: seconds for name in announcements if (seconds := s.seconds_left(keys.heartbeat(name)))}
    operation = s.operation
    expiries = [s.seconds_left(key) for key in (keys.founding, keys.lease, keys.operation) if s.has(key)]
    expiries += heartbeats.values()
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
        strangers=frozenset(name for name in names if keys.announcement(name) in s.foreign),
        record_is_foreign=keys.record in s.foreign,
        heartbeats=heartbeats,
        generations={name: generation for name in names if (generation := s.get(keys.generation(name))) is not None},
        written={name: written_at for name in names if (written_at := s.written(name)) > 0},
        epoch=s.epoch,
        roll_call_seconds=max(0.0, s.roll_call_seconds or 0.0),
        went_back_epoch=s.get(keys.went_back),
        paused=s.get(keys.paused),
        change=s.get(keys.change),
        schedulers=s.get(keys.schedulers),
        next_expiry_seconds=min((expiry for expiry in expiries if expiry is not None), default=None),
    )
