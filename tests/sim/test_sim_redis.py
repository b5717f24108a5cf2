"""The simulation's store is held to the real one: both do the same acts at the same virtual moments."""

import os
import time
from collections.abc import Iterable, Mapping
from dataclasses import fields, is_dataclass, replace
from functools import partial
from typing import Any

import fakeredis
import pytest

from rmqcluster.base.config.settings import Secret, Settings
from rmqcluster.cluster.core.actions import StoreAction
from rmqcluster.cluster.core.model import Policy, StoreView
from rmqcluster.cluster.core.records import Heartbeat
from rmqcluster.cluster.store import lua
from rmqcluster.cluster.store.contents import Add, Put
from rmqcluster.cluster.store.heartbeat import write_heartbeat
from rmqcluster.cluster.store.redis_store import RedisStore
from rmqcluster.cluster.store.write_arguments import arguments
from tests.sim import operator
from tests.sim.plants import Plant
from tests.sim.run import run_seed
from tests.support.common import slow_after
from tests.support.memory_store import MemoryState, MemoryStore

COOKIE = Secret("cookie")


class FakeClient(fakeredis.FakeRedis):
    """fakeredis has no INFO."""

    def info(self, *_: object) -> dict[str, object]:
        return {"maxmemory_policy": "noeviction"}


class HeldState:
    """The same keys on fakeredis. A flush, or an older copy, reaches both."""

    def __init__(self, state: MemoryState) -> None:
        self._state, self._server = state, fakeredis.FakeServer()
        for name in ("flush", "restore"):
            setattr(state, name, partial(self._both, getattr(state, name)))

    def connect(self, *_: object) -> FakeClient:
        return FakeClient(server=self._server, decode_responses=True, encoding_errors="backslashreplace")

    def _both(self, act: Any, *given: object) -> None:
        act(*given)
        s, client = self._state, self.connect()
        client.flushall()
        s.begin()
        for key, (value, until) in s.values.items():
            names = sorted(value) if isinstance(value, frozenset) else []
            s.changes += [Add(key, name) for name in names]
            if not isinstance(value, frozenset) and (until is None or until > s.clock()):
                s.changes.append(Put(key, value, None if until is None else until - s.clock()))
        client.eval(lua.WRITE.text, 0, *arguments(s, {}, COOKIE))


class HeldStore(MemoryStore):
    """Fails as soon as the real store answers otherwise."""

    def __init__(self, state: MemoryState, node: str, instance: str, policy: Policy) -> None:
        super().__init__(state, node, instance, policy)
        if state.__dict__.get("held") is None:
            state.__dict__["held"] = HeldState(state)
        settings = Settings(node, COOKIE, policy=policy, prefix=state.keys.prefix)
        self._real = RedisStore(settings, node=node, instance=instance, connect=state.__dict__["held"].connect)
        self._lots: list[str] = []
        draw = self.actor.draw

        def drawn(digits: int) -> str:
            self._lots.append(draw(digits))
            return self._lots[-1]

        self.actor = replace(self.actor, draw=drawn)
        self._real._actor = replace(self.actor, draw=lambda _: self._lots.pop())

    def write_heartbeat(self, told: Heartbeat) -> StoreView | None:
        written = write_heartbeat(self._reachable(), self.actor, told)
        real = self._real.write_heartbeat(told)
        view = self.snapshot() if written else None
        assert list(differences(view, real and replace(real, warnings=()))) == []
        return view

    def apply(self, action: StoreAction) -> bool:
        done = super().apply(action)
        assert self._real.apply(action) == done, action
        return done

    def pause(self, why: str, seconds: float | None) -> None:
        super().pause(why, seconds)
        self._real.pause(why, seconds)

    def resume(self) -> None:
        super().resume()
        self._real.resume()

    def snapshot(self) -> StoreView:
        view = super().snapshot()
        real = replace(self._real.snapshot(), warnings=())
        assert list(differences(view, real)) == []
        return view


def differences(one: Any, other: Any, where: str = "") -> Iterable[str]:
    """Where two readings differ by more than the milliseconds in which Redis counts."""
    if is_dataclass(one) and type(one) is type(other):
        for field in fields(one):
            yield from differences(getattr(one, field.name), getattr(other, field.name), f"{where}.{field.name}")
    elif isinstance(one, Mapping) and isinstance(other, Mapping) and one.keys() == other.keys():
        for key in one:
            yield from differences(one[key], other[key], f"{where}.{key}")
    elif isinstance(one, float) and isinstance(other, float):
        if abs(one - other) > 0.01:
            yield f"{where}: {one} {other}"
    elif one != other:
        yield f"{where}: {one} {other}"


@pytest.mark.ci
@pytest.mark.parametrize("seed", slow_after(2, range(int(os.environ.get("TWIN_SEEDS", "10")))))
def test_the_real_store_answers_alike(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """Whole schedules of faults: each act is done or refused by both, and each reading is the same."""
    clocks: list[MemoryState] = []
    wall = time.time

    def make(state: MemoryState, node: str, instance: str, policy: Policy) -> HeldStore:
        clocks[:] = [state]
        return HeldStore(state, node, instance, policy)

    monkeypatch.setattr(operator, "MemoryStore", HeldStore)
    monkeypatch.setattr(time, "time", lambda: clocks[0].clock() if clocks else wall())
    assert not run_seed(seed, plant=Plant("held to the real store", store=make)).failure
