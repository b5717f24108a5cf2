"""The rows for damaged files and failing disks."""

from dataclasses import replace

import pytest

from rmqcluster.cluster.core.actions import AbortBroker, KillBroker, Leave
from rmqcluster.cluster.core.disk import Damage, DiskHealth, DiskState, FileCheck
from rmqcluster.cluster.core.model import BrokerPhase, Purpose, View
from rmqcluster.cluster.rules import failing_disk
from rmqcluster.cluster.rules.damage import diagnose
from rmqcluster.cluster.rules.engine import decide
from rmqcluster.cluster.rules.tables import MEMBER_RULES
from rmqcluster.supervisor.agent.news import DISK_CALM_SECONDS, DiskNews
from tests.cluster.rules.rule_checks import fires
from tests.support.builders.rule_builder import (
    DATA,
    NOW,
    POLICY,
    READY,
    TOGETHER,
    A,
    B,
    C,
    broker,
    committed,
    member,
    observe,
)

OF_THREE = replace(DATA, marker=replace(DATA.marker, members=(A, B, C)))
SOUND = DiskHealth(DiskState.OK, "/data")
HANGING = DiskHealth(DiskState.HANGING, "/data")


def hanging(seconds=10.0, third=SOUND, **changes):
    store = committed(member(B, disk_health=SOUND), member(C, disk_health=third))
    running = {"broker": broker(READY, Purpose.DATA), "view": TOGETHER, "store": store}
    return observe(OF_THREE, disk_health=HANGING, fails_alone_since=NOW - seconds, **running, **changes)


def test_221_boots_nothing_on_a_disk_that_hangs():
    assert "/data hangs" in fires(221, observe(OF_THREE, disk_health=HANGING, store=committed()), Leave).reason


def test_222_boots_nothing_before_the_files_are_checked():
    fires(222, observe(OF_THREE, files=None, unchecked_since=NOW, store=committed()), Leave)


def test_239_waits_for_its_rebuild_only_while_others_serve():
    damaged = replace(OF_THREE, damage=Damage("a log is too short"))

    assert fires(239, observe(damaged, store=committed())).held is None
    assert f"accept {A}" in fires(239, observe(damaged)).held.do


def test_239_warns_that_the_sound_member_is_older_than_one_that_joined_since():
    down = {"broker": BrokerPhase.DOWN, "mutual": None, "view": None}
    present = member(B, **down, damage="a log is too short"), member(C, **down)
    o = observe(replace(OF_THREE, damage=Damage("a log is too short")))

    alone = fires(239, o.but(store=committed(*present))).held.do
    beside = fires(239, o.but(store=committed(*present, member("rabbit@d", **down)))).held.do

    assert f"recover --from {C}" in alone
    assert "LACKS" not in alone
    assert f"stop rabbit@d, and continue from the sound files of {C}. It was away, and LACKS" in beside
    without_a_list = present[0], replace(present[1], listed=frozenset()), member("rabbit@d", **down)
    assert "LACKS" not in fires(239, o.but(store=committed(*without_a_list))).held.do


def test_276_is_held_with_its_obstacle():
    hold = fires(
        276, observe(replace(OF_THREE, damage=Damage("a log is too short", "no room")), store=committed())
    ).held

    assert "no room" in hold.what
    assert f"replace {A}" in hold.do


def test_503_stops_a_broker_whose_disk_alone_hangs():
    fires(503, hanging(), AbortBroker)


def test_503_waits_for_the_grace_period_unless_the_disk_returns_errors():
    """The write had waited for 10 s when the disk was found to hang."""
    patient = replace(POLICY, grace_seconds=60.0)

    fires(638, hanging(49.0, policy=patient))
    fires(503, hanging(50.0, policy=patient), AbortBroker)
    fires(503, hanging(policy=patient).but(disk_health=DiskHealth(DiskState.FAILED, "/data")), AbortBroker)


@pytest.mark.parametrize(
    "changes",
    [
        {"seconds": 9.0},
        {"third": None},
        {"third": HANGING},
        {"third": DiskHealth(DiskState.SLOW, "/data")},
        {"policy": replace(POLICY, frozen_seconds=0.0)},
    ],
)
def test_638_only_reports_it_otherwise(changes):
    fires(638, hanging(**changes))


def test_638_leaves_a_broker_that_does_not_answer_to_the_rows_below():
    assert decide(MEMBER_RULES, replace(hanging(third=HANGING), view=None)).rule > 638


def stopping(o, seconds, was_killed=False):
    return replace(o, broker=replace(o.broker, phase=BrokerPhase.STOPPING, since=NOW - seconds, was_killed=was_killed))


def test_503_does_not_count_on_a_peer_that_has_died_since_its_last_announcement():
    witness = member(B, disk_health=SOUND, view=replace(TOGETHER, running=frozenset({A, B})))

    fires(638, hanging().but(store=committed(witness, member(C, disk_health=SOUND))))


@pytest.mark.parametrize(("is_link_broken", "fails_alone"), [(False, True), (True, False)])
def test_two_peers_of_five_that_do_not_see_each_other_are_not_counted_on(is_link_broken, fails_alone):
    nodes = A, B, C, "rabbit@d", "rabbit@e"
    unseen = {B: {C}, C: {B}} if is_link_broken else {}
    views = {node: View(frozenset(nodes), frozenset(nodes) - unseen.get(node, set())) for node in nodes[1:]}
    store = committed(*(member(node, disk_health=SOUND, view=view) for node, view in views.items()))
    disk = replace(DATA, marker=replace(DATA.marker, members=nodes))

    assert failing_disk.fails_alone(observe(disk, disk_health=HANGING, store=store)) is fails_alone


def test_149_ends_a_shutdown_that_alone_waits_for_its_disk():
    fires(149, stopping(hanging(), 5), AbortBroker)


def test_149_kills_a_broker_that_waits_for_its_disk_once():
    fires(149, stopping(hanging(third=HANGING), 61), KillBroker)
    assert decide(MEMBER_RULES, stopping(hanging(), 61, was_killed=True)).rule == 150


@pytest.mark.parametrize(("has_room", "was_rebuilt"), [(None, False), (True, None), (False, False), (True, True)])
def test_a_member_offers_itself_for_a_rebuild_only_on_known_facts(has_room, was_rebuilt):
    def obstacle(*facts):
        return diagnose(observe(OF_THREE, files=FileCheck("a log is too short", *facts), store=committed())).obstacle

    assert obstacle(has_room, was_rebuilt)
    assert not obstacle(True, False)


def test_a_slow_disk_is_recorded_again_only_after_a_calm_hour():
    news = DiskNews()
    slow = DiskHealth(DiskState.SLOW, "/data")

    def codes(seconds, health):
        o = replace(hanging(), now=NOW + seconds, disk_health=health)
        return [event.code for event in news.events(o, decide(MEMBER_RULES, o))]

    assert [codes(0, SOUND), codes(5, slow), codes(10, SOUND), codes(15, slow)] == [[], ["slow_disk"], [], []]
    assert codes(16 + DISK_CALM_SECONDS, slow) == ["slow_disk"]
