"""A member that limps steps aside and returns, and all the cases in which it must not."""

from dataclasses import replace
from itertools import combinations

import pytest

from rmqcluster.cluster.core import limping
from rmqcluster.cluster.core.actions import ComeBack, EndOperation, KillBroker, Leave, StepAside, StopBroker
from rmqcluster.cluster.core.admission import ProxyAdmission, admission
from rmqcluster.cluster.core.disk import DiskHealth, DiskState
from rmqcluster.cluster.core.links import Aside, FaultKind, Link, Needs
from rmqcluster.cluster.core.operations import OperationKind
from rmqcluster.cluster.core.records import SET_ASIDE
from rmqcluster.cluster.rules.engine import decide
from rmqcluster.cluster.rules.set_aside import own_report, yields
from rmqcluster.cluster.rules.tables import MEMBER_RULES
from rmqcluster.supervisor.agent.memory import Memory
from tests.cluster.rules.rule_checks import fires
from tests.support.builders.link_builder import BOTH_LINKS_OF_A, PORT, reports, with_links
from tests.support.builders.rule_builder import (
    ALL,
    DOWN,
    KNOWS_ALL,
    NOW,
    POLICY,
    READY,
    SEES_NOBODY,
    STOPPING,
    TOGETHER,
    A,
    B,
    C,
    broker,
    committed,
    operation,
)

ONLY_COPY = {"needs": Needs(only_copy="/ mail")}
NEEDS_A = {"needs": Needs(voters=((A, "/ pair"),))}
IS_ASIDE = {"is_aside": True, "yields": True, "is_up": False, "sees": None}


def limps(**changes):
    return with_links(reports(*BOTH_LINKS_OF_A, **changes))


def set_aside(*bad_links, count=1, sound_seconds=0.0, **changes):
    links = reports(*bad_links, a=IS_ASIDE, **changes)
    aside = Aside(NOW - 5000.0, count)
    return with_links(links, aside=aside, faulty_at=NOW - sound_seconds, broker=broker(DOWN), view=None)


def outcome(o):
    decision = decide(MEMBER_RULES, o)
    return decision.rule, *map(type, decision.actions)


def test_507_a_member_with_a_lasting_fault_steps_aside() -> None:
    decision = fires(507, limps(), StepAside)

    assert "host-a (rabbit@a) and host-b (rabbit@b): large packets are lost" in decision.reason
    assert decision.actions[0].hand_over_seconds > 0


def test_it_waits_until_a_member_that_has_just_started_could_have_measured_its_stalls() -> None:
    o = limps()

    fires(507, o.but(links=replace(o.links, newcomer_at=NOW - 12.0)), StepAside)
    assert outcome(o.but(links=replace(o.links, newcomer_at=NOW - 11.0)))[0] != 507


def test_it_needs_no_redis() -> None:
    without_redis = {name: {"has_redis": False} for name in "abc"}

    assert outcome(limps(**without_redis).but(store=None)) == (507, StepAside)


def test_one_that_stalls_is_killed_before_it_stalls_again() -> None:
    assert outcome(with_links(reports(a={"stalled_percent": 77}))) == (507, StepAside, KillBroker)


@pytest.mark.parametrize(("named_seconds", "awake_seconds"), [(60.0, 5.0), (11.0, 3.0)])
def test_stalls_that_have_ended_cost_no_restart(named_seconds, awake_seconds) -> None:
    links = replace(reports(a={"stalled_percent": 70}), stalled_at=NOW - awake_seconds)

    assert outcome(with_links(links, faulty_since=NOW - named_seconds)) == (640,)


@pytest.mark.parametrize("ends", list(combinations(sorted(ALL), 2)))
def test_exactly_one_end_of_a_bad_link_yields(ends) -> None:
    o = with_links(reports(set(ends)))

    assert [node for node in sorted(ALL) if yields(o.but(me=node))] == [ends[1]]


@pytest.mark.parametrize("changes", [{"b": ONLY_COPY}, {"a": {"is_up": False}}, {"a": {"has_redis": False}}])
def test_the_end_yields_whose_absence_costs_less(changes) -> None:
    assert limping.limping(with_links(reports({A, B}, **changes))) == A


@pytest.mark.parametrize(
    ("o", "obstacle"),
    [
        (limps(a=ONLY_COPY), "only copy of the queue / mail"),
        (limps(b=NEEDS_A), "/ pair has no majority"),
        (limps(a={"needs": None}), "queues of rabbit@a have not been read"),
        (limps(c={"needs": None}), "queues of rabbit@c have not been read"),
        (limps(c=None), "is not heard"),
        (limps(c={"is_up": False}), "no sound majority"),
        (limps(c={"stalled_percent": 30}), "no sound majority"),
        (limps(c={"links": ()}), "no sound majority"),
        (limps(c={"yields": True}), "rabbit@c is out of service"),
        (limps(c={"sees": None}), "not known to see"),
        (limps(c={"sees": frozenset({C})}), "not known to see"),
        (limps(c={"is_paused": True}), "are paused"),
        (limps(**{name: {"is_paused": None, "has_redis": False} for name in "abc"}), "no member has read"),
        (limps(b={"may_set_aside": False}), "RMQCLUSTER_SET_ASIDE"),
        (limps().but(disk=KNOWS_ALL), "only on Khepri"),
        (limps().but(disk=replace(KNOWS_ALL, flags=frozenset())), "only on Khepri"),
        (with_links(reports(*BOTH_LINKS_OF_A, {B, C})), "no sound majority"),
    ],
)
def test_the_fault_is_only_named(o, obstacle) -> None:
    assert outcome(o) == (640,)
    assert obstacle in limping.findings(o).obstacle


def test_a_pause_that_only_a_member_without_redis_remembers_is_over() -> None:
    assert yields(limps(a={"has_redis": False, "is_paused": True}))


@pytest.mark.parametrize(("percent", "expected"), [(17, None), (10, A)])
def test_a_lossy_link_has_to_be_far_worse_than_the_others(percent, expected) -> None:
    links_of_c = {"links": (Link(A, PORT), Link(B, PORT, loss_percent=percent))}
    o = limps(kind=FaultKind.LOSSY, loss_percent=27, c=links_of_c)

    assert limping.limping(o) == expected


def test_it_waits_for_the_grace_period_and_takes_no_new_clients_meanwhile() -> None:
    for o in (limps().but(faulty_since=NOW - 9.0), limps().but(policy=replace(POLICY, grace_seconds=60.0))):
        assert outcome(o) == (640,)
        assert admission(o, is_ready=True) is ProxyAdmission.NO_NEW_CLIENTS


@pytest.mark.parametrize("yields_since", [None, NOW - 0.2])
def test_it_waits_for_reports_that_are_newer_than_its_own(yields_since) -> None:
    assert outcome(with_links(replace(limps().links, yields_since=yields_since))) == (640,)


@pytest.mark.parametrize(("was_isolated", "expected"), [(True, False), (False, True)])
def test_the_time_in_a_full_partition_does_not_count_towards_the_wait(was_isolated, expected) -> None:
    o = limps(kind=FaultKind.NO_ANSWER)
    earlier = o.but(now=NOW - 30.0, links=replace(o.links, is_isolated=was_isolated))
    memory = Memory(started_at=0.0)

    memory.follow_links(earlier)
    memory.follow_links(o)

    assert yields(o.but(faulty_since=memory.faulty_since)) is expected


def test_the_links_to_a_dead_host_are_no_fault() -> None:
    links = reports({A, C}, {B, C}, kind=FaultKind.NO_ANSWER)
    links = replace(links, made_after={**links.made_after, C: NOW - 11.0})

    assert limping.findings(with_links(links, store=None)) is None


def unheard_c(kind, *, has_connected):
    """Return what member a sees once c's last report is old."""
    bad_link = Link(C, PORT, kind, is_sound=False, loss_percent=70, has_connected=has_connected)
    links = reports(a={"links": (Link(B, PORT), bad_link)}, b={"links": (Link(A, PORT), bad_link)})
    return with_links(replace(links, made_after={**links.made_after, C: NOW - 30.0}), store=None)


@pytest.mark.parametrize("kind", [FaultKind.LARGE_PACKETS_LOST, FaultKind.LOSSY])
def test_what_the_others_measure_names_a_member_that_is_not_heard(kind) -> None:
    o = unheard_c(kind, has_connected=True)
    findings = limping.findings(o)

    assert [fault.nodes for fault in findings.faults] == [(A, C), (B, C)]
    assert (findings.limping, findings.drainable) == (C, ())
    assert f"{C} is not heard" in findings.obstacle
    assert admission(o, is_ready=True) is ProxyAdmission.OPEN


@pytest.mark.parametrize(
    ("kind", "has_connected"), [(FaultKind.LOSSY, False), (FaultKind.NO_ANSWER, True)], ids=["stopped", "just died"]
)
def test_a_member_that_is_not_heard_and_takes_no_connection_is_only_lost(kind, has_connected) -> None:
    assert limping.findings(unheard_c(kind, has_connected=has_connected)) is None


def hears_nobody(*bad_links, kind=FaultKind.LARGE_PACKETS_LOST, **own):
    return with_links(reports(*bad_links, kind=kind, a=own, b=None, c=None), store=None, view=SEES_NOBODY)


@pytest.mark.parametrize(
    ("o", "expected"),
    [
        (hears_nobody(*BOTH_LINKS_OF_A), ProxyAdmission.DISCONNECT),
        (hears_nobody(*BOTH_LINKS_OF_A, kind=FaultKind.NO_ANSWER), ProxyAdmission.DISCONNECT),
        (limps().but(store=None, view=SEES_NOBODY), ProxyAdmission.DISCONNECT),
        (hears_nobody(*BOTH_LINKS_OF_A, **ONLY_COPY), ProxyAdmission.NO_NEW_CLIENTS),
        (hears_nobody(*BOTH_LINKS_OF_A, needs=None), ProxyAdmission.NO_NEW_CLIENTS),
        (limps(a=ONLY_COPY).but(store=None, view=SEES_NOBODY), ProxyAdmission.NO_NEW_CLIENTS),
        (hears_nobody(*BOTH_LINKS_OF_A).but(view=TOGETHER), ProxyAdmission.NO_NEW_CLIENTS),
        (hears_nobody({A, B}), ProxyAdmission.OPEN),
        (hears_nobody(), ProxyAdmission.OPEN),
        (with_links(reports(*BOTH_LINKS_OF_A, {B, C}), store=None, view=SEES_NOBODY), ProxyAdmission.OPEN),
    ],
    ids=[
        "stranded",
        "cut off",
        "limping",
        "stranded with an only copy",
        "its queues are not read",
        "limping with an only copy",
        "its broker still sees the others",
        "one link is sound",
        "the others are only busy",
        "all share the fault",
    ],
)
def test_without_redis_its_links_decide_whether_it_gives_up_its_clients(o, expected) -> None:
    assert admission(o, is_ready=True) is expected


def test_506_its_leaders_move_before_its_broker_stops_and_is_killed() -> None:
    o = limps(a=IS_ASIDE).but(aside=Aside(NOW - 1.0), busy=SET_ASIDE)

    assert outcome(o) == (506,)
    assert outcome(o.but(busy=None)) == (503, Leave, StopBroker)
    assert outcome(o.but(now=NOW + 2.0)) == (503, Leave, StopBroker)
    assert outcome(o.but(broker=broker(STOPPING, since=NOW - 3.0))) == (150, Leave)
    assert outcome(o.but(broker=broker(STOPPING, since=NOW - 4.0))) == (149, KillBroker)


def test_508_a_drain_overrules_all_but_the_majority_of_a_queue() -> None:
    asked = {"drain_of": A, "is_paused": True, "may_set_aside": False}

    assert outcome(limps(a=ONLY_COPY, c=asked).but(store=None, disk=KNOWS_ALL, faulty_since=NOW)) == (507, StepAside)
    assert outcome(limps(b=NEEDS_A, c=asked)) == (508,)
    assert outcome(with_links(reports(c=asked))) == (640,)


def test_no_ordinary_drain_begins_before_the_reports_have_the_request() -> None:
    links = replace(limps(c={"is_paused": True}).links, yields_since=None)

    assert outcome(with_links(links, store=committed(operation=operation(OperationKind.DRAIN, consent=True)))) == (508,)


@pytest.mark.parametrize(("consent", "late_seconds", "rule"), [(True, 0.0, 507), (False, 0.0, 630), (True, 99.0, 628)])
def test_a_drain_stops_the_broker_only_if_a_current_request_has_said_so(consent, late_seconds, rule) -> None:
    requested = committed(operation=operation(OperationKind.DRAIN, consent=consent))
    o = limps(c={"is_paused": True}).but(store=requested, operation_read_late_seconds=late_seconds)

    assert outcome(o)[0] == rule
    assert bool(own_report(o, None).drain_of) == (rule == 507)


def test_a_disk_that_fails_meanwhile_does_not_keep_the_broker_up() -> None:
    o = limps().but(aside=Aside(NOW - 5.0), store=None, disk_health=DiskHealth(DiskState.FAILED, "/data"))

    assert outcome(o)[0] == 503


@pytest.mark.parametrize(("count", "seconds"), [(1, 20.0), (2, 40.0), (4, 160.0), (5000, 1800.0)])
def test_205_it_returns_once_it_has_been_sound_for_ever_longer(count, seconds) -> None:
    assert outcome(set_aside(count=count, sound_seconds=seconds - 1)) == (221, Leave)
    assert outcome(set_aside(count=count, sound_seconds=seconds)) == (205, ComeBack)


def test_205_it_returns_only_once_and_only_after_its_broker_has_ended() -> None:
    sound = set_aside(sound_seconds=3600)
    returned = sound.but(aside=replace(sound.aside, ended_at=NOW))

    assert outcome(sound) == (205, ComeBack)
    assert decide(MEMBER_RULES, returned).rule == 340
    assert outcome(sound.but(broker=broker(READY))) == (503, Leave, StopBroker)


def test_a_link_that_is_not_known_to_be_sound_keeps_it_aside() -> None:
    doubts_of_b = {"links": (Link(A, PORT, is_sound=False),)}

    assert outcome(set_aside(sound_seconds=100.0, b=doubts_of_b)) == (221, Leave)
    assert outcome(set_aside({A, B}, sound_seconds=100.0)) == (221, Leave)


@pytest.mark.parametrize("changes", [{"b": {"is_up": False}}, {"b": None, "c": {"sees": frozenset({C})}}])
def test_it_returns_at_once_if_a_second_member_is_lost(changes) -> None:
    assert outcome(set_aside(*BOTH_LINKS_OF_A, count=9, **changes)) == (205, ComeBack)


def test_it_returns_once_another_member_limps_in_its_place() -> None:
    stalls = {"stalled_percent": 77}

    assert outcome(set_aside({A, B}, {B, C}, count=9)) == (205, ComeBack)
    assert outcome(set_aside(b=stalls)) == (205, ComeBack)
    assert outcome(set_aside(*BOTH_LINKS_OF_A, b=stalls)) == (221, Leave)


def test_it_returns_if_a_member_is_neither_heard_nor_known_to_run() -> None:
    assert outcome(set_aside(b=None, c={"sees": None})) == (205, ComeBack)
    assert outcome(set_aside(c={"sees": None})) == (221, Leave)


def test_it_returns_if_nobody_answers_but_not_merely_after_a_stall() -> None:
    o = set_aside(b=None, c=None)

    assert outcome(o) == (221, Leave)
    assert outcome(o.but(links=replace(o.links, is_isolated=True))) == (205, ComeBack)


@pytest.mark.parametrize("of_b", [None, {"stalled_percent": 40}], ids=["its supervisor hangs", "it stalls a little"])
def test_another_members_trouble_keeps_no_sound_member_aside(of_b) -> None:
    assert outcome(set_aside(sound_seconds=100.0, b=of_b)) == (205, ComeBack)


def test_revive_ends_the_wait() -> None:
    o = set_aside(count=9).but(store=committed(operation=operation(OperationKind.REVIVE)))

    assert outcome(o) == (205, ComeBack, EndOperation)


@pytest.mark.parametrize(("served_seconds", "count"), [(3000.0, 4), (3600.0, 1)])
def test_an_hour_in_service_ends_the_back_off(served_seconds, count) -> None:
    o = limps().but(aside=Aside(NOW - 9000.0, 3, NOW - served_seconds))

    assert decide(MEMBER_RULES, o).actions[0].count == count
