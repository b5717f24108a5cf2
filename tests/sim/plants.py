"""Bugs planted on purpose: the checkers must find each of them, or they prove nothing."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace

from rmqcluster.cluster.core import evidence as e
from rmqcluster.cluster.core import limping
from rmqcluster.cluster.core import upkeep as u
from rmqcluster.cluster.core.actions import (
    ClaimFounding,
    CommitFounding,
    LoadTables,
    Perform,
    RestoreRecord,
    SetMaster,
    StartOver,
    StoreAction,
)
from rmqcluster.cluster.core.model import Claim, Lease, Observation, Policy, Record, StoreView
from rmqcluster.cluster.core.operations import Operation, OperationKind
from rmqcluster.cluster.core.queues import facts as q
from rmqcluster.cluster.core.queues import growth
from rmqcluster.cluster.core.records import Heartbeat
from rmqcluster.cluster.rules.engine import Condition, Outcome, Rule
from rmqcluster.cluster.rules.failing_disk import disk_unusable
from rmqcluster.cluster.rules.founding import founding_boot, not_committed
from rmqcluster.cluster.rules.monitor_labels_and_queues import _begin
from rmqcluster.cluster.rules.monitor_labels_and_queues import no_operation as nothing_under_way
from rmqcluster.cluster.rules.partition import side_looks_smaller
from rmqcluster.cluster.rules.shared import (
    broker_down,
    broker_ready,
    lease_is_mine,
)
from rmqcluster.cluster.rules.tables import MEMBER_RULES, MONITOR_RULES
from rmqcluster.cluster.store.actor import holds_claim, next_epoch
from rmqcluster.supervisor.agent.operation_runner import OperationRunner
from tests.support.memory_store import MemoryState, MemoryStore

Missing = Callable[[q.QueueReport, frozenset[str], int], tuple[q.Growth, ...]]
StoreMaker = Callable[[MemoryState, str, str, Policy], MemoryStore]


@dataclass(frozen=True, slots=True)
class Plant:
    """What the members of a world run; `NOTHING` is production."""

    name: str
    member_rules: tuple[Rule, ...] = MEMBER_RULES
    monitor_rules: tuple[Rule, ...] = MONITOR_RULES
    store: StoreMaker = MemoryStore
    volume_checks: bool = True
    missing: Missing = growth.missing  # which replicas a growth adds
    runner: type[OperationRunner] = OperationRunner
    counts: bool = True  # False: no disk has a generation, so an old copy looks like the disk
    checks_files: bool = True  # False: a log that was cut looks whole
    watches_joins: bool = True  # False: the loss itself has to be seen, not the join that leads to it


class UnclaimedStore(MemoryStore):
    """Anybody claims and commits, whoever holds the claim and whatever is recorded."""

    def apply(self, action: StoreAction) -> bool:
        s = self.state
        if isinstance(action, CommitFounding):
            s.put(s.keys.record, Record(action.cluster_id, s.epoch, self.actor.node))
            return True
        if not isinstance(action, ClaimFounding):
            return super().apply(action)
        record, claim = s.values.pop(s.keys.record, None), s.values.pop(s.keys.founding, None)
        done = super().apply(action)
        if record is not None:
            s.values[s.keys.record] = record
        if claim is not None and not done:
            s.values[s.keys.founding] = claim
        return done


class CarelessStore(MemoryStore):
    """The first one to ask may found, whoever else is there."""

    def apply(self, action: StoreAction) -> bool:
        s, me = self.state, self.actor
        if isinstance(action, ClaimFounding) and s.claim is None and s.record is None:
            claim = Claim(me.draw(32), me.node, me.instance, next_epoch(s, me, 0))
            s.put(s.keys.founding, claim, me.policy.ttl_seconds)
            return True
        if isinstance(action, CommitFounding) and s.record is None and holds_claim(s, me):
            s.put(s.keys.record, Record(action.cluster_id, s.epoch, me.node))
            s.drop(s.keys.founding)
            return True
        return False if isinstance(action, ClaimFounding | CommitFounding) else super().apply(action)


class UnfencedStore(MemoryStore):
    """Writes of the lease holder are taken from anybody, whatever epoch they carry."""

    def apply(self, action: StoreAction) -> bool:
        lease, me = self.state.values.get(self.state.keys.lease), self.actor
        if not (epoch := getattr(action, "epoch", 0)) or isinstance(action, RestoreRecord | StartOver):
            return super().apply(action)
        self.state.put(self.state.keys.lease, Lease(me.node, me.instance, epoch), 1.0)
        try:
            return super().apply(action)
        finally:
            if lease is None:
                self.state.drop(self.state.keys.lease)
            else:
                self.state.values[self.state.keys.lease] = lease


class KeepingStore(MemoryStore):
    """Any member's heartbeat keeps the lease alive, whoever holds it."""

    def write_heartbeat(self, beat: Heartbeat) -> None:
        if beat.keep_lease and (lease := self.state.lease) is not None:
            self.state.put(self.state.keys.lease, lease, self.actor.policy.ttl_seconds)
        super().write_heartbeat(beat)


class TrustingStore(MemoryStore):
    """An older copy of Redis passes for the present."""

    def snapshot(self) -> StoreView:
        return replace(super().snapshot(), written={})


class PrivateRecordStore(MemoryStore):
    """Each member has an operation record of its own."""

    own: tuple[Operation, float] | None = None

    def apply(self, action: StoreAction) -> bool:
        with self._with_own_record():
            return super().apply(action)

    def snapshot(self) -> StoreView:
        with self._with_own_record():
            return super().snapshot()

    def read_operation(self) -> Operation | None:
        with self._with_own_record():
            return super().read_operation()

    @contextmanager
    def _with_own_record(self) -> Iterator[None]:
        values, key = self.state.values, self.state.keys.operation
        shared = values.pop(key, None)
        if self.own is not None:
            values[key] = self.own
        try:
            yield
        finally:
            self.own = values.pop(key, None)
            if shared is not None:
                values[key] = shared


class BlindRunner(OperationRunner):
    """Takes out whom it is told to, without a look at who needs it."""

    def _forget(self, act: Perform, o: Observation) -> str:
        if act.part > 1:
            return super()._forget(act, o)
        node = act.operation.subject
        self._commands.queues()
        self._commands.forget(node)
        return self._admit_subject(act.operation) if act.operation.kind is OperationKind.REPLACE else f"{node} is gone"


class ForgetfulRunner(OperationRunner):
    """Lets a wiped member in under its old name, which every queue still lists."""

    def _forget(self, act: Perform, o: Observation) -> str:
        return super()._forget(act, o) if act.part > 1 else self._admit_subject(act.operation)


class WelcomingRunner(OperationRunner):
    """Lets a blank node in under any name."""

    def _admit(self, act: Perform, o: Observation) -> str:
        return super()._admit(act, o) if act.part > 1 else self._admit_subject(act.operation)


class RashRunner(OperationRunner):
    """Acts on what it read when it decided."""

    def _still_mine(self, act: Perform, o: Observation) -> None:
        pass


class CredulousRunner(OperationRunner):
    """Goes on alone as soon as nobody has said that he lives."""

    def _recover(self, act: Perform, o: Observation) -> str:
        self._commands.prepare_boot()
        return ""


class RepeatingStore(MemoryStore):
    """A request for another master stays when it was done: label and end are not one step."""

    def apply(self, action: StoreAction) -> bool:
        return super().apply(replace(action, operation=None) if isinstance(action, SetMaster) else action)


def without(rules: tuple[Rule, ...], *numbers: int) -> tuple[Rule, ...]:
    """The table with some rows left out."""
    assert set(numbers) <= {r.number for r in rules}
    return tuple(r for r in rules if r.number not in numbers)


def with_conditions(rules: tuple[Rule, ...], number: int, *when: Condition) -> tuple[Rule, ...]:
    """The table with other conditions for one row."""
    assert number in {r.number for r in rules}
    return tuple(replace(r, when=when) if r.number == number else r for r in rules)


def _could_be_spared(o: Observation) -> bool:
    """True at both ends of a bad link, until one has heard that the other is set aside."""
    return limping.has_fault(o, o.me) and not limping.why_not_spared(o, o.me) and o.waited(o.faulty_since or o.now, 9.0)


def _replace_at_once(o: Observation) -> Outcome:
    return Outcome((_begin(o, OperationKind.REPLACE, u.wiped(o)[0], "planted"),), "planted")


def _somebody_wiped(o: Observation) -> bool:
    return e.store_is_steady(o) and bool(u.wiped(o))


def replacing_at_once(rules: tuple[Rule, ...]) -> tuple[Rule, ...]:
    """The table in which nothing keeps a wiped member from being replaced."""
    changed = with_conditions(rules, 876, lease_is_mine, nothing_under_way, _somebody_wiped)
    return tuple(replace(r, then=_replace_at_once) if r.number == 876 else r for r in changed)


def to_default(report: q.QueueReport, running: frozenset[str], default: int) -> tuple[q.Growth, ...]:
    """What a growth adds that takes every queue for one without a target of its own."""
    queues = tuple(replace(queue, declared_target=None) for queue in report.queues)
    return growth.missing(replace(report, queues=queues), running, default)


def _failover_asked(o: Observation) -> bool:
    found = e.operation(o)
    return found is not None and found.kind is OperationKind.FAILOVER


def _no_record(o: Observation) -> bool:
    return o.store is not None and o.store.record is None and o.store.claim is None


def loading_any_tables(rules: tuple[Rule, ...]) -> tuple[Rule, ...]:
    """The table in which nobody has missed anybody: the first by name loads its tables."""

    def load(o: Observation) -> Outcome:
        nobody: dict[str, frozenset[str] | None] = dict.fromkeys([o.me, *e.others(o)], frozenset())
        return Outcome((LoadTables(nobody),), "planted", "booting")

    return tuple(replace(r, then=load) if r.number == 609 else r for r in rules)


def _stalled_for_long(o: Observation) -> bool:
    return disk_unusable(o) and o.waited(o.started_at, 70.0)


def _probe_failed(o: Observation) -> bool:
    return o.probe_failed


NOTHING = Plant("nothing")
ANY_TABLES = Plant("tables of any age", loading_any_tables(MEMBER_RULES))
NO_CLAIM_CHECK = Plant("no claim check", without(MEMBER_RULES, 510, 520), store=UnclaimedStore)
NO_ROLL_CALL = Plant(
    "no roll call",
    with_conditions(
        with_conditions(without(MEMBER_RULES, 460, 470, 480, 510), 490, broker_down, _no_record),
        550,
        founding_boot,
        broker_ready,
        not_committed,
    ),
    store=CarelessStore,
)
NO_EPOCH = Plant("no epoch", store=UnfencedStore)
ANY_BEAT = Plant("another's lease extended", store=KeepingStore)
NOT_HELD = Plant(
    "wiped node not held",
    without(MEMBER_RULES, 240, 250, 255),
    without(MONITOR_RULES, 876),
    runner=WelcomingRunner,
)
ANY_VOLUME = Plant("volume of another name", without(MEMBER_RULES, 274, 443), runner=WelcomingRunner)
NO_MARKER_CHECK = Plant("marker not checked", without(MEMBER_RULES, 270, 310, 340, 360, 370), volume_checks=False)
NO_OBSTACLE = Plant("obstacle skipped", monitor_rules=replacing_at_once(MONITOR_RULES), runner=BlindRunner)
BLIND_FORGET = Plant("forget without a look", runner=BlindRunner)
NO_RECORD = Plant("operation record ignored", store=PrivateRecordStore)
NO_PAST = Plant("older copy believed", without(MEMBER_RULES, 628), without(MONITOR_RULES, 741), store=TrustingStore)
NO_TARGET = Plant("target ignored", missing=to_default)
NOT_FORGOTTEN = Plant(
    "replaced without a forget",
    without(MEMBER_RULES, 235, 240, 250),
    replacing_at_once(MONITOR_RULES),
    runner=ForgetfulRunner,
)
AMNESIAC = replace(NOT_FORGOTTEN, name="amnesiac voter", watches_joins=False)
NO_GENERATION = Plant("old copies not told apart", counts=False)
NO_FILE_CHECK = Plant("lost log not noticed", checks_files=False)
ANY_STALL = Plant("common cause ignored", with_conditions(MEMBER_RULES, 503, broker_ready, _stalled_for_long))
SLOW_IS_PARTED = Plant(
    "late peers are a partition", with_conditions(MEMBER_RULES, 634, broker_ready, side_looks_smaller)
)
SLOW_IS_FROZEN = Plant(
    "a late answer is a frozen broker",
    with_conditions(without(MEMBER_RULES, 640), 647, broker_ready, _probe_failed),
)
BOTH_ENDS_YIELD = Plant("old reports believed", with_conditions(MEMBER_RULES, 507, broker_ready, _could_be_spared))
NEVER_ASIDE = Plant("nobody steps aside", without(MEMBER_RULES, 507))
NEVER_BACK = Plant("nobody returns", without(MEMBER_RULES, 205))
ANY_VIEW = Plant("view across a bad link believed", monitor_rules=without(MONITOR_RULES, 873))
NO_SECOND_LOOK = Plant("lease not read again", runner=RashRunner)
UNKNOWN_IS_GONE = Plant("unknown is gone", without(MEMBER_RULES, 141, 142), runner=CredulousRunner)
MOVES_AGAIN = Plant(
    "one request moves twice",
    monitor_rules=with_conditions(MONITOR_RULES, 746, lease_is_mine, _failover_asked),
    store=RepeatingStore,
)
