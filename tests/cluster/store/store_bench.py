"""The same store over three backs: in memory, fakeredis, and a real server. Tests see only this shape."""

import time
import uuid
from collections.abc import Callable
from typing import Any

import fakeredis
import pytest

from rmqcluster.base.config.settings import RedisSettings, Secret, Settings
from rmqcluster.cluster.core.actions import StartOperation
from rmqcluster.cluster.core.model import Announcement, BrokerPhase, DiskKind, Policy
from rmqcluster.cluster.core.operations import Operation
from rmqcluster.cluster.core.records import Heartbeat
from rmqcluster.cluster.store import codec
from rmqcluster.cluster.store.keys import Keys
from rmqcluster.cluster.store.reader import DECODERS
from rmqcluster.cluster.store.redis_store import RedisStore
from tests.support.builders.remark_builder import as_read
from tests.support.memory_store import MemoryState, MemoryStore, Saved

POLICY = Policy(heartbeat_seconds=5, ttl_seconds=15)  # no test waits for them
SHORTENED_SECONDS = 10
AnyStore = MemoryStore | RedisStore


def announcement(node: str, instance: str, disk: DiskKind = DiskKind.BLANK, **more: Any) -> Announcement:
    return Announcement(node, instance, disk, BrokerPhase.DOWN, **as_read(more))


class MemoryBench:
    """Time passes at a command, so expiry is a matter of setting a deadline."""

    def __init__(self) -> None:
        self.now = 1000.0
        self.began = self.now
        self.state = MemoryState(lambda: self.now)

    def store(self, node: str, instance: str) -> MemoryStore:
        return MemoryStore(self.state, node, instance, POLICY)

    def expire(self, what: str, node: str = "") -> None:
        name = getattr(self.state.keys, what)
        del self.state.values[name(node) if node else name]

    def age_roll_call(self, seconds: float) -> None:
        self.state.put(self.state.keys.roll_call, self.now - seconds)

    def roll_call_age(self) -> float:
        assert self.state.roll_call_seconds is not None
        return self.state.roll_call_seconds

    def known(self) -> frozenset[str]:
        return self.state.known

    def unix_seconds(self) -> float:
        return self.now

    def shorten_lease(self) -> None:
        self.shorten("lease")

    def shorten(self, what: str) -> None:
        key = getattr(self.state.keys, what)
        self.state.put(key, self.state.get(key), SHORTENED_SECONDS)

    def keep(self, what: str, act: Callable[[], object]) -> None:
        """Let `act` happen, but not to this key."""
        key = getattr(self.state.keys, what)
        kept = self.state.values[key]
        act()
        self.state.values[key] = kept

    def forget_epoch(self) -> None:
        self.state.drop(self.state.keys.epoch)

    def copy(self) -> Saved:
        saved = self.state.copy()
        self.tick()
        return saved

    def tick(self) -> None:
        """As in a real server, no two calls come at the same moment."""
        self.now += 0.001

    def restore(self, saved: Saved) -> None:
        self.tick()
        self.state.restore(saved)

    def flush(self) -> None:
        self.tick()
        self.state.flush()


class RedisBench:
    """Over a Redis client; expiry is a deleted key, which is what expiry is."""

    def __init__(self, raw: Any, settings: Settings, connect: Callable[..., Any] | None) -> None:
        self.raw, self.settings, self._connect = raw, settings, connect
        self.began = time.time()
        self.keys = Keys(settings.prefix)
        self._stores: list[RedisStore] = []

    def store(self, node: str, instance: str) -> RedisStore:
        more = {} if self._connect is None else {"connect": self._connect}
        self._stores.append(RedisStore(self.settings, node=node, instance=instance, **more))
        return self._stores[-1]

    def expire(self, what: str, node: str = "") -> None:
        name = getattr(self.keys, what)
        assert self.raw.delete(name(node) if node else name) == 1

    def age_roll_call(self, seconds: float) -> None:
        now, micros = self.raw.time()
        self.raw.set(self.keys.roll_call, now + micros / 1e6 - seconds)

    def sign(self, key: str, value: codec.Signed, seconds: float | None = None) -> None:
        """Write as a member does."""
        until = None if seconds is None else self.unix_seconds() + seconds
        self.raw.set(key, codec.sign(key, value, until, self.settings.cookie))

    def roll_call_age(self) -> float:
        return self.unix_seconds() - float(self.raw.get(self.keys.roll_call))

    def known(self) -> frozenset[str]:
        return frozenset(self.raw.smembers(self.keys.known))

    def unix_seconds(self) -> float:
        now, micros = self.raw.time()
        return float(now + micros / 1e6)

    def shorten_lease(self) -> None:
        self.shorten("lease")

    def shorten(self, what: str) -> None:
        key = getattr(self.keys, what)
        self.sign(key, DECODERS[what](codec.parsed(self.raw.get(key))), SHORTENED_SECONDS)

    def keep(self, what: str, act: Callable[[], object]) -> None:
        """Let `act` happen, but not to this key."""
        key = getattr(self.keys, what)
        kept = self.raw.get(key)
        act()
        self.raw.set(key, kept)

    def forget_epoch(self) -> None:
        self.raw.delete(self.keys.epoch)

    def tick(self) -> None:
        """Time passes by itself."""

    def copy(self) -> dict[str, tuple[Any, int]]:
        """Every text and set, with its time to live."""
        kinds = {key: self.raw.type(key) for key in self.raw.scan_iter()}
        read = {"string": self.raw.get, "set": self.raw.smembers}
        return {key: (read[kind](key), self.raw.pttl(key)) for key, kind in kinds.items() if kind in read}

    def restore(self, saved: dict[str, tuple[Any, int]]) -> None:
        self.raw.flushdb()
        for key, (value, ttl_ms) in saved.items():
            if isinstance(value, str):
                self.raw.set(key, value, px=ttl_ms if ttl_ms > 0 else None)
            else:
                self.raw.sadd(key, *value)

    def flush(self) -> None:
        self.raw.flushdb()

    def close(self) -> None:
        for store in self._stores:
            store.close()
        self.raw.close()


Bench = MemoryBench | RedisBench


def about(seconds: float, bench: Bench) -> object:
    """Equals an age or a time to live that was `seconds` at some moment of this test."""
    return pytest.approx(seconds, abs=bench.unix_seconds() - bench.began + 0.01)


def settings_for(port: int, password: str | None = None, user: str | None = None, policy: Policy = POLICY) -> Settings:
    given = RedisSettings("127.0.0.1", port, user, Secret(password) if password else None)
    return Settings("rabbit@a", Secret("c"), given, policy=policy, prefix=f"test{uuid.uuid4().hex[:8]}")


class FakeClient(fakeredis.FakeRedis):
    """fakeredis has no INFO."""

    def info(self, *_: object) -> dict[str, object]:
        return {"maxmemory_policy": "noeviction"}


def fake_bench() -> RedisBench:
    server = fakeredis.FakeServer()

    def connect(*_: object) -> Any:
        return FakeClient(server=server, decode_responses=True, encoding_errors="backslashreplace")

    return RedisBench(connect(), settings_for(1), connect)


class Member:
    """One supervisor's use of its store, for short tests."""

    def __init__(self, bench: Bench, name: str, instance: str = "") -> None:
        self.node, self.instance = f"rabbit@{name}", instance or f"run-{name}"
        self.store: AnyStore = bench.store(self.node, self.instance)
        self.sequence, self._bench = 0, bench

    def start(self, action: StartOperation) -> bool:
        """Long after Redis was last emptied."""
        self._bench.age_roll_call(30)
        return self.store.apply(action)

    def write_heartbeat(
        self,
        disk: DiskKind = DiskKind.BLANK,
        *,
        registered: bool = False,
        keep_lease: bool = False,
        keep_claim: bool = False,
        operation: Operation | None = None,
        operation_left_seconds: float = 60.0,
        renews: str = "",
        **more: Any,
    ) -> None:
        self.sequence += 1
        said = announcement(self.node, self.instance, disk, beat_sequence=self.sequence, **more)
        self.store.write_heartbeat(
            Heartbeat(said, registered, keep_lease, keep_claim, operation, operation_left_seconds, renews=renews)
        )
