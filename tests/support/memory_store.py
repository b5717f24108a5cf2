"""One Redis in memory, and each member's hand on it: the acts are production's own, only Redis is not there.

`MemoryState` is shared by the `MemoryStore` of each member. Time comes from the clock that it is given; a value whose
deadline has come is gone, as in Redis. Nothing is encoded or signed, so a reading is cheap.
"""

import random
from collections.abc import Callable, Sequence
from copy import copy
from dataclasses import replace
from typing import Any

from rmqcluster.cluster.core.actions import StoreAction
from rmqcluster.cluster.core.model import Lease, Policy, StoreView
from rmqcluster.cluster.core.operations import Operation
from rmqcluster.cluster.core.records import Event, Heartbeat
from rmqcluster.cluster.store.actor import Actor
from rmqcluster.cluster.store.acts import carry_out
from rmqcluster.cluster.store.contents import Contents, view_of
from rmqcluster.cluster.store.founding import clear_identity
from rmqcluster.cluster.store.heartbeat import write_heartbeat
from rmqcluster.cluster.store.keys import EVENTS_KEPT, Keys
from rmqcluster.cluster.store.membership import clear
from rmqcluster.errors import StoreUnavailable

Saved = tuple[dict[str, tuple[Any, float | None]], list[Event]]


class MemoryState(Contents):
    """One Redis: everything under the prefix. `available` False makes every call raise StoreUnavailable."""

    def __init__(self, clock: Callable[[], float], seed: int = 0) -> None:
        super().__init__(Keys("rabbitmq"), clock)
        self.available = True
        self.events: list[Event] = []
        self.draw = random.Random(seed)

    def flush(self) -> None:
        """Forget everything, as FLUSHALL does."""
        self.values, self.events = {}, []

    def expire(self) -> None:
        """Delete what has expired, as Redis does within moments. A clock that is set back does not return it."""
        now = self.clock()
        self.values = {
            key: (value, until) for key, (value, until) in self.values.items() if until is None or until > now
        }

    def copy(self) -> Saved:
        """Everything that is written down now, as a snapshot on disk has it."""
        return copy(self.values), copy(self.events)  # no value is ever changed in place

    def restore(self, saved: Saved) -> None:
        """Be that older copy. What was drawn since is never drawn again."""
        self.values, self.events = copy(saved[0]), copy(saved[1])


class MemoryStore:
    """Port `Store` over a `MemoryState`."""

    def __init__(self, state: MemoryState, node: str, instance: str, policy: Policy) -> None:
        self.state = state
        self.actor = Actor(node, instance, policy, lambda digits: f"{state.draw.getrandbits(4 * digits):0{digits}x}")

    def write_heartbeat(self, told: Heartbeat) -> StoreView | None:
        return self.snapshot() if write_heartbeat(self._reachable(), self.actor, told) else None

    def snapshot(self) -> StoreView:
        return view_of(self._reachable(), self.actor.node)

    def apply(self, action: StoreAction) -> bool:
        done = carry_out(self._reachable(), self.actor, action)
        for event in self.state.changes:
            if isinstance(event, Event):
                self.record_event(event)
        return done

    def read_lease(self) -> Lease | None:
        return self._reachable().lease

    def read_operation(self) -> Operation | None:
        return self._reachable().operation

    def record_event(self, event: Event) -> None:
        at, events = self._reachable().clock(), self.state.events
        events.append(replace(event, at=at, id=f"{int(at * 1000)}-{len(events)}"))
        del events[:-EVENTS_KEPT]

    def recent_events(self, count: int) -> Sequence[Event]:
        return tuple(self._reachable().events[-count:])

    def pause(self, why: str, seconds: float | None) -> None:
        s = self._reachable()
        s.put(s.keys.paused, why, seconds)

    def resume(self) -> None:
        s = self._reachable()
        s.drop(s.keys.paused)

    def clear(self) -> None:
        clear(self._reachable())

    def clear_identity(self, cluster_id: str) -> tuple[str, ...]:
        return clear_identity(self._reachable(), cluster_id)

    def _reachable(self) -> MemoryState:
        if not self.state.available:
            raise StoreUnavailable("Redis is not reachable (simulated)")
        self.state.begin()
        return self.state
