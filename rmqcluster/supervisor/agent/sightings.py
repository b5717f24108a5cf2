"""Notes for the history what this member sees: who serves, the alarms, whether Redis answers, and a rollout's steps.

It needs neither Redis nor a majority. Every member notes what it sees, and the incidents are made from all accounts.
"""

from collections.abc import Iterator

from rmqcluster.cluster.core import upkeep
from rmqcluster.cluster.core.admission import is_in_minority, serves_clients
from rmqcluster.cluster.core.model import Announcement, BrokerPhase, DiskKind, Observation, View
from rmqcluster.cluster.core.records import NO_MAJORITY, Event
from rmqcluster.cluster.core.remarks import Code
from rmqcluster.cluster.core.sightings import AbsenceCause

REDIS_SILENCE_SECONDS = 5.0  # a shorter one is not noted
# A broker that has just come up may not have reached every peer yet, so it waits this long before it misses one.
MISSING_SECONDS = 15.0
BACKDATED_SECONDS_MAX = 10.0
# A start shows a crash that nobody saw only while the history still has the note that this member served.
REPEAT_SECONDS = 7 * 86400.0
_WORDS = {
    AbsenceCause.DRAIN: "is in maintenance",
    AbsenceCause.STOP: "stops on request",
    AbsenceCause.DOWN: "has no running broker",
    AbsenceCause.SILENT: "has a broker that does not answer",
    AbsenceCause.MINORITY: "sees no majority",
    AbsenceCause.UNSEEN: "is no longer seen",
    AbsenceCause.MISSING: "is missing",
}


class Sightings:
    """Turns the changes between one observation and the next into events. It reads no clock."""

    def __init__(self) -> None:
        self._own: tuple[str, ...] | None = None  # why this member was last noted as away; empty if it served
        self._own_noted_at = 0.0
        self._peers: dict[str, bool] = {}  # whether each was last noted as serving
        self._unseen_since: dict[str, float] = {}
        self._alarms: tuple[str, ...] | None = None
        self._misses_redis = False
        self._note: str | None = None
        self._size = 0

    def events(self, o: Observation, said: Announcement, unix_seconds: float) -> Iterator[Event]:
        """Yield what has changed. `said` is this member's announcement."""
        if o.view is not None:
            self._size = len(o.view.members)
        yield from self._own_state(o, said)
        if o.view is not None and self._own in ((), (AbsenceCause.DRAIN,)):
            yield from self._peer_states(o, o.view, unix_seconds)
            yield from self._alarm_changes(o, o.view)
        else:
            self._unseen_since.clear()
        yield from self._redis_changes(o, unix_seconds)
        yield from self._rollout_changes(o)

    def _own_state(self, o: Observation, said: Announcement) -> Iterator[Event]:
        state = _why_away(o, said)
        # A broker is down before its boot, and just afterwards its peers may still say that they miss it.
        is_booting = self._own != () and state in ((AbsenceCause.DOWN,), (AbsenceCause.MINORITY,))
        is_known = state == self._own and (state or not o.waited(self._own_noted_at, REPEAT_SECONDS))
        if state is None or is_known or is_booting or o.disk.kind is not DiskKind.DATA:
            return
        self._own = state
        self._own_noted_at = o.now
        if state:
            self._peers |= dict.fromkeys(state[1:], False)
            yield self._away(o, o.me, AbsenceCause(state[0]), missed=state[1:])
        else:
            yield self._serves(o, o.me, *sorted(o.view.members if o.view is not None else ()))

    def _peer_states(self, o: Observation, view: View, unix_seconds: float) -> Iterator[Event]:
        for node in sorted(self._peers.keys() - view.members):
            del self._peers[node]
            yield Event(o.me, "left", f"{node} is no longer a member", code=Code.LEFT, values=(node,))
        self._unseen_since = {node: self._unseen_since.get(node, o.now) for node in view.members - view.running}
        for node in sorted(view.members - {o.me}):
            announcement = o.store.announcements.get(node) if o.store is not None else None
            says_it_serves = announcement is not None and serves_clients(announcement)
            if node in view.running:
                if (says_it_serves or o.store is None) and not self._peers.get(node):
                    self._peers[node] = True
                    yield self._serves(o, node)
            elif says_it_serves:  # either it has only just died, or only our link to it is broken
                continue
            elif self._peers.get(node):
                self._peers[node] = False
                age = min(o.now - self._unseen_since[node], BACKDATED_SECONDS_MAX)
                yield self._away(o, node, AbsenceCause.UNSEEN, at=unix_seconds - age)
            elif node not in self._peers and o.waited(self._unseen_since[node], MISSING_SECONDS):
                self._peers[node] = False
                yield self._away(o, node, AbsenceCause.MISSING, at=unix_seconds - MISSING_SECONDS)

    def _serves(self, o: Observation, node: str, *members: str) -> Event:
        return Event(o.me, "serves", f"{node} serves", code=Code.SERVES, values=(node, str(self._size), *members))

    def _away(
        self, o: Observation, node: str, cause: AbsenceCause, missed: tuple[str, ...] = (), at: float = 0.0
    ) -> Event:
        text = f"{node} {_WORDS[cause]}" + (f"; it misses {', '.join(missed)}" if missed else "")
        return Event(o.me, "away", text, at=at, code=Code.AWAY, values=(node, str(self._size), cause, *missed))

    def _alarm_changes(self, o: Observation, view: View) -> Iterator[Event]:
        """Yield the alarms if they have changed, and also at first sight: the history may have one that has ended."""
        if (alarms := tuple(sorted(view.alarms))) != self._alarms:
            self._alarms = alarms
            yield Event(o.me, "alarms", ", ".join(alarms) or "none", code=Code.ALARMS, values=alarms)

    def _redis_changes(self, o: Observation, unix_seconds: float) -> Iterator[Event]:
        is_silent = o.store is None and o.store_trouble and o.waited(o.store_since, REDIS_SILENCE_SECONDS)
        if o.store is not None and self._misses_redis:
            self._misses_redis = False
            yield Event(o.me, "redis", "Redis answers again", code=Code.REDIS_BACK)
        elif is_silent and not self._misses_redis and o.stop_asked_at is None:
            self._misses_redis = True
            at = unix_seconds - min(o.now - o.store_since, BACKDATED_SECONDS_MAX)
            yield Event(o.me, "redis", f"Redis cannot be used: {o.store_trouble}", at=at, code=Code.REDIS_AWAY)

    def _rollout_changes(self, o: Observation) -> Iterator[Event]:
        """Yield a rollout's note, or that there is none. The others leave that to the lease holder, if there is one."""
        if o.store is None or (o.store.lease is not None and not upkeep.holds_lease(o)):
            self._note = None
            return
        change = o.store.change
        note = change.text if change is not None and not change.command else ""
        if note != self._note:
            self._note = note
            values = ("runs",) if note else ()
            yield Event(o.me, "rollout", note or "no rollout is under way", code=Code.ROLLOUT, values=values)


def _why_away(o: Observation, said: Announcement) -> tuple[str, ...] | None:
    """Return why this member does not serve, and whom it misses. It is empty if it serves, and None if unknown."""
    if o.stop_asked_at is not None:
        return (AbsenceCause.STOP,)
    if said.state == NO_MAJORITY:  # on Mnesia, the broker has paused itself, and has no view
        return (AbsenceCause.MINORITY, *sorted(said.listed - {o.me}))
    if o.broker.phase is not BrokerPhase.READY:
        return (AbsenceCause.DOWN,)
    if is_in_minority(o):
        return (AbsenceCause.MINORITY, *sorted(o.view.members - o.view.running if o.view is not None else ()))
    if said.answers is False:
        return (AbsenceCause.SILENT,)
    if o.drained:
        return (AbsenceCause.DRAIN,)
    return () if said.mutual else None
