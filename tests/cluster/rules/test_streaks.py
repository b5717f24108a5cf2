"""A rule whose action has no effect pauses, is named, and lets those later rules decide that are safe without it."""

from dataclasses import replace

import pytest

from rmqcluster.cluster.core import actions as act
from rmqcluster.cluster.core.backoff import FREE_TRIES, IneffectiveAction
from rmqcluster.cluster.core.model import BrokerPhase, Disk, JoinMode, Purpose
from rmqcluster.cluster.core.operations import OperationKind
from rmqcluster.cluster.rules.engine import decide
from rmqcluster.cluster.rules.tables import MEMBER_RULES, MONITOR_RULES
from rmqcluster.cluster.rules.why_not import why_not
from rmqcluster.supervisor.agent.memory import Memory
from tests.support.builders.monitor_builder import LEANING, c_silent, c_wiped, holder, under_way, unprovisioned
from tests.support.builders.rule_builder import (
    ALONE,
    DATA,
    NOW,
    POLICY,
    A,
    B,
    C,
    broker,
    joiner,
    operation,
    queue,
    report,
)

SHORT = report(queue(members={A, B}))


class Supervisor:
    """Decides on observations, and reports each action as a success. Its inspection is always recent."""

    def __init__(self, rules=MONITOR_RULES):
        self.rules = rules
        self.memory = Memory(started_at=0.0)
        self.now = NOW

    def seeing(self, o):
        store = replace(o.store, at=self.now)
        return replace(o, now=self.now, store=store, queues_at=self.now, streaks=self.memory.streaks)

    def tick(self, o, after=3.0):
        self.now += after
        o = self.seeing(o)
        decision = decide(self.rules, o)
        self.memory.follow_streaks(self.rules, o, decision)
        for action in decision.actions:
            if not isinstance(action, act.Inspect):
                self.memory.count_success(action, self.now)
        return decision

    def exhaust(self, o, number):
        """Use up the free tries of a rule, and return the next decision."""
        for _ in range(FREE_TRIES):
            decision = self.tick(o)
            assert (decision.rule, bool(decision.actions)) == (number, True)
        return self.tick(o)


def with_store(o, **changes):
    return replace(o, store=replace(o.store, **changes))


def test_the_pauses_double_up_to_five_minutes():
    supervisor = Supervisor()
    seconds = [second for second in range(1000) if supervisor.tick(holder(master=None), after=1.0).actions]

    assert seconds == [0, 1, 2, 12, 32, 72, 152, 312, 612, 912]


def test_writes_that_are_decided_on_one_reading_count_once():
    supervisor = Supervisor()
    stale = with_store(holder(master=None), at=NOW)
    supervisor.seeing = lambda o: replace(o, now=supervisor.now, streaks=supervisor.memory.streaks)

    decisions = [supervisor.tick(stale, after=0.05) for _ in range(2 * FREE_TRIES)]

    assert all(decision.actions for decision in decisions)
    assert [streak.successes for streak in supervisor.memory.streaks.values()] == [1]


def test_it_is_named_only_once_the_last_free_try_has_had_time_to_show():
    supervisor = Supervisor()
    for _ in range(FREE_TRIES + 1):
        supervisor.tick(unprovisioned(), after=0.1)
    assert supervisor.memory.ineffective_actions() == ()

    supervisor.tick(unprovisioned())
    assert supervisor.memory.ineffective_actions() == (IneffectiveAction(860, "provision", 3),)


def test_it_is_named_until_its_cause_is_known_to_be_gone():
    supervisor = Supervisor()
    supervisor.exhaust(unprovisioned(), 860)

    supervisor.tick(unprovisioned(broker=broker(BrokerPhase.READY, Purpose.DATA, stamp=None)))
    assert supervisor.memory.ineffective_actions()
    supervisor.tick(holder())
    assert supervisor.memory.streaks == {}


def test_an_inspection_does_not_end_the_pause_of_a_rule_that_needs_an_idle_member():
    supervisor = Supervisor()
    o = under_way(OperationKind.JOIN, C, record={"ready": True, "grower": A})
    supervisor.exhaust(o, 708)

    supervisor.tick(o.but(busy=act.INSPECTION), after=0.1)
    assert 708 in supervisor.tick(o, after=0.1).paused
    supervisor.tick(holder())
    assert supervisor.memory.streaks == {}


@pytest.mark.parametrize(
    ("o", "number"),
    [(unprovisioned(), 860), (holder(master=None), 850), (c_silent(), 830), (holder().but(queues=SHORT), 878)],
)
def test_a_cause_that_comes_back_is_acted_on_at_once(o, number):
    supervisor = Supervisor()
    for _ in range(10):
        decision = supervisor.tick(o, after=0.1)
        assert (decision.rule, bool(decision.actions)) == (number, True)
        assert supervisor.tick(holder(), after=0.1).rule == 990


def test_progress_in_steps_never_pauses():
    supervisor = Supervisor()
    for left in range(10, 0, -1):
        short = report(*(queue(f"q{number}", members={A, B}) for number in range(left)))
        assert supervisor.tick(holder().but(queues=short)).rule == 878


def test_as_many_missing_replicas_of_other_queues_are_another_cause():
    supervisor = Supervisor()
    for number in range(10):
        assert supervisor.tick(holder().but(queues=report(queue(f"q{number}", members={A, B})))).rule == 878


def test_a_growth_keeps_its_streak_while_its_effect_is_unknown():
    supervisor = Supervisor()
    for _ in range(FREE_TRIES):
        assert supervisor.tick(holder().but(queues=SHORT)).rule == 878
        supervisor.tick(under_way(OperationKind.GROW, queues=None, busy="grow"))

    assert supervisor.tick(holder().but(queues=SHORT)).paused == (878,)


def test_a_request_whose_operation_fails_is_no_success():
    supervisor = Supervisor()
    for _ in range(10):
        assert supervisor.tick(holder().but(queues=SHORT)).rule == 878
        supervisor.memory.failed(OperationKind.GROW, supervisor.now)


@pytest.mark.parametrize(
    "change",
    [
        {"lease_since": NOW},
        {"steady_since": NOW},
        {"broker": broker(BrokerPhase.READY, Purpose.DATA, stamp="", since=NOW)},
        {"broker": broker(BrokerPhase.READY, Purpose.DATA, stamp="another")},
    ],
    ids=["a new lease", "Redis was away", "the broker has restarted", "another cause"],
)
def test_a_change_ends_the_pause(change):
    supervisor = Supervisor()
    assert supervisor.exhaust(unprovisioned(), 860).paused == (860,)

    assert supervisor.tick(unprovisioned(**change), after=0.1).rule == 860
    assert supervisor.memory.ineffective_actions() == ()


@pytest.mark.parametrize(
    ("o", "number", "next_number"),
    [
        (c_wiped(), 876, 990),
        (unprovisioned(queues=SHORT), 860, 878),
        (unprovisioned(queues=None, provisioned_at=NOW), 860, 872),
        (holder(master=None).but(queues=SHORT), 850, 878),
        (holder(record=None, master=None), 810, 850),
        (c_silent(master=None), 830, 850),
        (holder().but(queues=report(*LEANING.queues, queue("short", members={A, B}))), 878, 990),
        (with_store(under_way(OperationKind.FORGET, C, operation_read_late_seconds=900.0), master=None), 741, 850),
    ],
)
def test_later_rules_get_their_turn(o, number, next_number):
    decision = Supervisor().exhaust(o, number)

    assert (decision.paused, decision.rule) == ((number,), next_number)


ADOPTING = replace(DATA, marker=replace(DATA.marker, adopting=True))


@pytest.mark.parametrize(
    ("o", "number"),
    [
        (under_way(OperationKind.FORGET, C, operation_read_late_seconds=900.0), 741),
        (under_way(OperationKind.FORGET, C, disk=ADOPTING), 738),
        (holder(lease=None, master=None, operation=operation(OperationKind.GROW, "")), 740),
        (holder(master=None).but(disk=Disk(True, DATA.marker, 0)), 745),
        (with_store(c_wiped(), record=None), 810),
        (with_store(c_wiped(), master=None), 850),
    ],
    ids=["late request", "no consent", "no lease", "epoch not on disk", "no record to join", "no master to join"],
)
def test_a_rule_that_relies_on_the_paused_one_does_not_act(o, number):
    decision = Supervisor().exhaust(o, number)

    assert (decision.paused, decision.actions) == ((number,), ())


def test_a_paused_provisioning_is_not_said_to_wait_for_joiners():
    assert Supervisor().exhaust(unprovisioned(), 860).rule == 990


def test_a_join_without_effect_does_not_get_its_broker_killed():
    o = joiner(BrokerPhase.READY, view=ALONE, policy=replace(POLICY, join=JoinMode.RABBITMQCTL))
    decision = Supervisor(MEMBER_RULES).exhaust(o, 587)

    assert (decision.rule, decision.actions, decision.state) == (587, (), "joining")


def test_explain_shows_the_pause_and_what_it_holds_back():
    supervisor = Supervisor()
    o = with_store(c_wiped(), master=None)
    supervisor.exhaust(o, 850)

    lines = [str(line) for line in why_not(MONITOR_RULES, supervisor.seeing(o))]

    assert "850  not due_again (no effect 3 times, waited 3 of 10 s)" in lines
    assert "876  not allowed (rule 850 has to succeed first)" in lines
