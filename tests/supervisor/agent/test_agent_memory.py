"""What a supervisor concludes from readings that lie seconds apart."""

from dataclasses import replace
from typing import get_type_hints

import pytest

from rmqcluster.cluster.core import evidence as e
from rmqcluster.cluster.core.actions import EndOperation
from rmqcluster.cluster.core.founding_facts import BrokerContents
from rmqcluster.cluster.core.mnesia import APART, STANDING
from rmqcluster.cluster.core.model import (
    Announcement,
    BrokerPhase,
    BrokerState,
    Disk,
    DiskKind,
    Lease,
    Marker,
    Observation,
    Policy,
    Stage,
    StoreView,
    TablesCheck,
    View,
)
from rmqcluster.cluster.core.operations import Operation, OperationKind
from rmqcluster.cluster.core.queues.facts import QueueReport
from rmqcluster.cluster.core.records import BrokerFacts, Identity
from rmqcluster.cluster.rules.founding import uninvited
from rmqcluster.supervisor.agent.memory import FAILING_SECONDS, OF_IDENTITY, OF_MEMORY, Memory, observe
from rmqcluster.supervisor.agent.prober import ProbeAnswers
from rmqcluster.supervisor.agent.store_worker import Reading

A, B, C = "rabbit@a", "rabbit@b", "rabbit@c"


def reading(instance_of_b: str) -> StoreView:
    """Both registered and beating; B is this run of its supervisor."""
    said = Announcement(B, instance_of_b, DiskKind.DATA, BrokerPhase.READY, mutual=True)
    return StoreView(members=frozenset({A, B}), heartbeats={A: 9.0, B: 9.0}, announcements={B: said})


def test_what_is_observed_as_it_is_remembered_has_one_type() -> None:
    """An observation takes these fields by name, where the type checker does not follow."""
    seen = get_type_hints(Observation)

    for source, names in ((Identity, OF_IDENTITY), (Memory, OF_MEMORY)):
        assert {name: get_type_hints(source)[name] for name in names} == {name: seen[name] for name in names}


def test_a_restart_between_two_readings_is_a_change() -> None:
    """A member that was away and back before the next reading has lost its leaders: members count as changed."""
    memory, me = Memory(started_at=0.0), Identity(A, "a1")
    memory.learn(me, 10.0, reading("b1"))
    memory.learn(me, 15.0, reading("b1"))
    assert memory.members_changed_at == 10.0

    memory.learn(me, 20.0, reading("b2"))

    assert memory.members_changed_at == 20.0


@pytest.mark.parametrize(("announces", "runs"), [(True, False), (False, True)])
def test_an_old_answer_of_a_peer_yields_to_what_it_announces(announces: bool, runs: bool) -> None:
    """What B answered when I joined, three beats ago, keeps C running only while B announces nothing newer (S7)."""
    everybody, asked_at, now = frozenset({A, B, C}), 10.0, 13.0
    said = Announcement(B, "b1", DiskKind.DATA, BrokerPhase.READY, view=View(everybody, frozenset({A, B})))
    o = observe(
        Identity(A, "a1"),
        Policy(heartbeat_seconds=1.0, ttl_seconds=3.0),
        Memory(started_at=0.0),
        now,
        Disk(False),
        BrokerState(BrokerPhase.READY),
        Reading(view=StoreView(announcements={B: said} if announces else {})),
        ProbeAnswers(at=now, peers={B: (View(everybody, everybody), asked_at)}),
        busy=None,
    )

    assert e.running_by(o, C) == {B: runs}


@pytest.mark.parametrize(("asked_at", "heard"), [(10.0, False), (12.0, True)])
def test_an_answer_from_before_a_loss_says_nothing_after_it(asked_at: float, heard: bool) -> None:
    """B is dead for my broker since 11: what it answered before must not show it running; a later answer counts."""
    everybody = frozenset({A, B, C})
    mine = BrokerFacts(View(everybody, frozenset({A, C})))
    o = observe(
        Identity(A, "a1"),
        Policy(),
        Memory(started_at=0.0, missed_since={B: 11.0}),
        13.0,
        Disk(False),
        BrokerState(BrokerPhase.READY),
        Reading(),
        ProbeAnswers(mine, 13.0, peers={B: (View(everybody, everybody), asked_at)}),
        busy=None,
    )

    assert (B in o.peer_views) is heard


@pytest.mark.parametrize(("heard", "kind"), [((B, C), DiskKind.UNCOMMITTED), ((B,), DiskKind.AMNESIC)])
def test_an_old_copy_of_a_joiner_is_held_only_while_a_cluster_may_exist(heard: tuple[str, ...], kind: DiskKind) -> None:
    """Where all say that nothing was committed, it takes part in the next founding like any unfinished join."""
    said = {
        n: Announcement(n, n, DiskKind.UNCOMMITTED, BrokerPhase.DOWN, cluster_id="1", generations=((A, 9),))
        for n in heard
    }
    o = observe(
        Identity(A, "a1"),
        Policy(),
        Memory(started_at=0.0),
        1.0,
        Disk(True, Marker("1", Stage.JOINING, 1), 1, generation=8),
        BrokerState(),
        Reading(view=StoreView(announcements=said)),
        ProbeAnswers(),
        busy=None,
    )

    assert o.disk.kind is kind


def test_a_look_that_succeeds_ends_no_row_of_failed_acts() -> None:
    """An action that fails repeatedly is tried less and less often, though an inspection precedes each attempt."""
    memory = Memory(started_at=0.0)
    memory.failed("grow", 10.0)
    memory.succeeded("look", read_only=True)
    memory.failed("grow", 20.0)
    assert (memory.failures, memory.act_failed_at) == (2, 20.0)

    memory.succeeded("grow")
    assert (memory.failures, memory.act_failed_at) == (0, None)

    memory.failed("look", 30.0)
    memory.succeeded("look", read_only=True)
    assert memory.failures == 0


def test_what_fails_again_and_again_is_told_with_the_reason() -> None:
    """From the second time on, until it is done or not tried any more; each act by itself."""
    memory = Memory(started_at=0.0)
    memory.failed_because("grow", 10.0, "no leader")
    assert memory.failing_acts(10.0) == []

    memory.failed_because("provision", 15.0, "no")
    memory.failed_because("grow", 20.0, "no majority")
    assert memory.failing_acts(20.0) == ["grow failed 2 times in a row, last: no majority"]
    assert memory.failing_acts(20.0 + FAILING_SECONDS) == []

    memory.succeeded("grow")
    assert memory.failing_acts(20.0) == []


def test_an_end_is_told_until_its_record_is_gone() -> None:
    """Redis may fail in between: the record would keep everybody else waiting until its deadline."""
    asked = Operation("op-1", OperationKind.FAILOVER, "", "", "operator", 1, 0.0, 300.0)
    memory = Memory(started_at=0.0, ending=EndOperation(asked, "done", "master moved"))

    assert memory.end_again(None) is None
    assert memory.end_again(StoreView(operation=asked)) == memory.ending
    assert memory.end_again(StoreView()) is None
    assert memory.ending is None


def test_what_looks_find_counts_within_one_boot() -> None:
    """From the first look that saw it on; a look that saw otherwise, and a new boot, start again."""
    memory = Memory(started_at=0.0)
    for now, boot, why_not, since in (
        (70.0, 0.0, APART, 70.0),
        (90.0, 0.0, APART, 70.0),
        (110.0, 0.0, STANDING, 110.0),
        (130.0, 0.0, APART, 130.0),
        (210.0, 140.0, APART, 210.0),
    ):
        memory.tables_seen(now, boot, why_not)
        assert memory.tables_check == TablesCheck(why_not, since, now - since)


def founding(memory: Memory, now: float, cluster_id: str, said: Announcement | None, listed: set[str]) -> Observation:
    """What the founder of this cluster id sees, its broker up."""
    return observe(
        Identity(A, "a1"),
        Policy(),
        memory,
        now,
        Disk(True, Marker(cluster_id, Stage.FOUNDING, 1)),
        BrokerState(BrokerPhase.READY),
        Reading(view=StoreView(announcements={B: said} if said else {}), steady_since=0.0),
        ProbeAnswers(facts=BrokerFacts(View(frozenset(listed), frozenset(listed))), at=now),
        busy=None,
    )


def test_what_was_provisioned_before_the_last_time_is_unknown() -> None:
    """Or the same would be provisioned again at once."""
    view = View(frozenset({A}), frozenset({A}))
    answers = ProbeAnswers(BrokerFacts(view), 100.0, provisioned=BrokerFacts(view, ""), provisioned_since=50.0)
    for provisioned_at, stamp in ((0.0, ""), (60.0, None)):
        memory = Memory(started_at=0.0, provisioned_at=provisioned_at)
        broker, disk = BrokerState(BrokerPhase.READY), Disk(True)
        seen = observe(Identity(A, "a1"), Policy(), memory, 100.0, disk, broker, Reading(), answers, None)

        assert seen.broker.stamp == stamp


def test_who_ever_announced_himself_to_a_founding_belongs_to_it() -> None:
    """A joiner that died after it had joined spoils nothing; who never said a word does, and only for that founding."""
    memory, joins = Memory(started_at=0.0), Announcement(B, "b1", DiskKind.UNCOMMITTED, BrokerPhase.STARTING, "id1")
    founding(memory, 100.0, "id1", joins, {A})

    assert uninvited(founding(memory, 200.0, "id1", None, {A, B})) == []
    assert uninvited(founding(memory, 201.0, "id1", None, {A, B, C})) == [C]
    assert uninvited(founding(memory, 202.0, "id2", None, {A, B})) == [B]


def test_each_spoiled_founding_counts_once() -> None:
    """The second one is the last: what is still there then does not go away by itself."""
    memory = Memory(started_at=0.0, contents=BrokerContents(("account eve",), 100.0))
    counted = [
        len(founding(memory, 100.0, one, None, {A}).founding.spoiled) for one in ("id1", "id1", "id1", "id2", "id2")
    ]

    assert counted == [0, 1, 1, 1, 2]


def test_a_recovery_lasts_from_the_loss_until_all_is_whole() -> None:
    """For the metrics, by the lease holder alone: the members are back, and then the queues have caught up."""
    everybody = frozenset({A, B, C})
    store = StoreView(everybody, lease=Lease(A, "a1", 3), heartbeats=dict.fromkeys(everybody, 3.0))
    back = Observation(
        now=150.0,
        policy=Policy(),
        me=A,
        instance="a1",
        started_at=0.0,
        disk=Disk(True),
        broker=BrokerState(BrokerPhase.READY),
        store=store,
        view=View(everybody, everybody),
        members_changed_at=140.0,
    )
    whole = replace(back, now=160.0, queues=QueueReport((), everybody, everybody), queues_at=155.0)
    elsewhere = replace(store, lease=Lease(B, "b1", 4))
    memory = Memory(started_at=0.0)
    for o in (whole, replace(back, now=110.0, missed_since={C: 100.0}), back):
        memory.time_recovery(o)
        assert memory.recovery_seconds.counts == {}
    memory.time_recovery(whole)
    memory.time_recovery(whole)
    assert memory.recovery_seconds.counts == {60.0: 1}

    memory.time_recovery(replace(back, missed_since={C: 100.0}))
    memory.time_recovery(replace(whole, store=elsewhere))
    memory.time_recovery(whole)
    assert memory.recovery_seconds.counts == {60.0: 1}


def test_roll_calls_are_counted_while_they_follow_each_other() -> None:
    """The same reading twice is one; a quiet time ends the series."""
    memory, counts = Memory(started_at=0.0), []
    for age_seconds in (500.0, 0.0, 0.0, 1.5, 0.2, 2.1, 0.1, 60.0, 0.0):
        memory.count_roll_calls(age_seconds, Policy())
        counts.append(memory.roll_calls)
    assert counts == [0, 1, 1, 1, 2, 2, 3, 0, 1]


@pytest.mark.parametrize(
    ("disk", "learned"),
    [
        (Disk(True, Marker("seen", Stage.FOUNDING, 1)), "seen"),
        (Disk(True, Marker("seen", Stage.JOINING, 1)), "seen"),
        (Disk(True, Marker("other", Stage.FOUNDING, 1)), None),
        (Disk(False, Marker("seen", Stage.JOINING, 1)), None),
        (Disk(False), None),
    ],
)
def test_only_a_node_with_its_data_learns_of_a_commit_from_a_blank_node(disk, learned) -> None:
    witness = Announcement(A, "a1", DiskKind.BLANK, BrokerPhase.DOWN, seen_cluster_id="seen")
    memory = Memory(started_at=0.0)

    memory.learn_of_commit(disk, StoreView(at=1.0, announcements={A: witness}))

    assert memory.seen_cluster_id == learned


WITHOUT_B = StoreView(members=frozenset({A, B}), heartbeats={A: 9.0})
BROKER_OF_B_DOWN = replace(WITHOUT_B, announcements={B: Announcement(B, "first", DiskKind.DATA, BrokerPhase.DOWN)})


@pytest.mark.parametrize(
    ("absence", "instance", "last_silence"),
    [(WITHOUT_B, "first", (1, 2)), (WITHOUT_B, "second", None), (BROKER_OF_B_DOWN, "first", None)],
    ids=["a stall", "a restart of the member", "a restart of its broker"],
)
def test_a_silence_is_remembered_if_it_ends_without_a_restart(
    absence: StoreView, instance: str, last_silence: tuple[float, float] | None
) -> None:
    memory = Memory(0.0)

    for now, view in enumerate((reading("first"), absence, reading(instance), reading(instance))):
        memory.learn(Identity(A, "i"), now, view)

    assert memory.last_silence == last_silence


@pytest.mark.parametrize("was_drained", [False, True])
@pytest.mark.parametrize(
    ("asked_at", "busy", "is_followed"),
    [
        (11.0, None, True),
        (11.0, "grow", True),
        (9.0, None, False),
        (11.0, "drain", False),
        (11.0, "revive", False),
    ],
)
def test_the_broker_decides_who_is_drained_unless_its_answer_may_predate_our_own_act(
    was_drained, asked_at, busy, is_followed
):
    memory = Memory(started_at=0.0, drained=was_drained, operated_at=10.0)

    memory.follow_maintenance(ProbeAnswers(BrokerFacts(is_drained=not was_drained), asked_at), busy)

    assert (memory.drained != was_drained) is is_followed


def test_a_broker_that_does_not_say_whether_it_is_drained_stays_so():
    memory = Memory(started_at=0.0, drained=True)

    memory.follow_maintenance(ProbeAnswers(BrokerFacts(), 1.0), None)

    assert memory.drained
