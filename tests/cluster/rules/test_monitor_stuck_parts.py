"""Which parts of a running broker are restarted or rebuilt, and what never starts a repair."""

from dataclasses import replace
from pathlib import Path

import pytest

from rmqcluster.cluster.core import actions as act
from rmqcluster.cluster.core import repairs
from rmqcluster.cluster.core.operations import OperationKind
from rmqcluster.cluster.core.queues.facts import (
    STREAM_START_SECONDS,
    STUCK_SECONDS,
    MemberDisk,
    QueueHistory,
    QueueKind,
)
from rmqcluster.cluster.core.queues.parts import DownPart, PartKind, PartState
from rmqcluster.cluster.core.queues.temporary import StrandedQueues
from rmqcluster.cluster.core.remarks import NoteKind
from rmqcluster.cluster.rules.engine import decide
from rmqcluster.cluster.rules.tables import MONITOR_RULES
from rmqcluster.cluster.status.model import Verdict
from rmqcluster.cluster.store.fields import REMARK_LIMIT
from tests.cluster.rules.repair_builder import KNOWN, UNTRACKED, USED_UP, notes_of, status_of
from tests.cluster.rules.rule_checks import fires
from tests.support.builders.link_builder import reports
from tests.support.builders.monitor_builder import holder
from tests.support.builders.rule_builder import ALL, KNOWS_ALL, NOW, A, B, C, member, operation, queue, report
from tests.support.builders.status_builder import said, status, store

GIB = 2**30
WHOLE = queue("tasks")
SHORT = replace(WHOLE, online=ALL - {C}, caught_up=ALL - {C})
VHOST = DownPart(C, PartKind.VHOST, PartState.STOPPED, "shop", lasting=True)
LISTENER = DownPart(C, PartKind.LISTENER, PartState.STOPPED, name="5672", lasting=True)
REPLICA = DownPart(C, PartKind.REPLICA, PartState.STOPPED, SHORT.vhost, SHORT.name, lasting=True)
SHOVELS = DownPart(C, PartKind.SHOVELS, PartState.STOPPED, lasting=True)
CRASHING = replace(REPLICA, has_crashed=True)
REPAIR_OF = {
    VHOST: OperationKind.RESTART_VHOSTS,
    LISTENER: OperationKind.RESTART_LISTENERS,
    REPLICA: OperationKind.RESTART_REPLICAS,
    SHOVELS: OperationKind.RESTART_SHOVELS,
    replace(SHOVELS, kind=PartKind.FEDERATION): OperationKind.RESTART_FEDERATION,
    CRASHING: OperationKind.REBUILD_REPLICA,
}


def seeing(*parts, queues=(SHORT,), spare_bytes=100 * GIB, version="4.2.5", under_way=None, **in_report):
    o = holder(announced=[member(node, operations=KNOWN, version=version) for node in (B, C)], operation=under_way)
    sizes = {(facts.vhost, facts.name): GIB for facts in queues}
    disks = {node: MemberDisk(spare_bytes, node, sizes) for node in ALL}
    inspected = replace(report(*queues), down_parts=parts, **{"disks": disks, **in_report})
    return replace(o, queues=inspected, queues_at=NOW, broker=replace(o.broker, version="4.2.5"))


def judged(*rounds, **in_report):
    history = QueueHistory()
    reports = (seeing(*parts, **in_report).queues for parts in rounds)
    return [history.judge(inspected, turn * STUCK_SECONDS) for turn, inspected in enumerate(reports)][-1]


def loading(*processes):
    return [[replace(REPLICA, state=PartState.STARTING, process=process)] for process in processes]


@pytest.mark.parametrize(("part", "kind"), REPAIR_OF.items())
def test_874_repairs_a_part_without_the_operator(part, kind):
    """874: each fault has its own kind of operation."""
    assert fires(874, seeing(part), act.StartOperation).actions[0].kind is kind
    assert status_of(seeing(part)).next == (NoteKind.REPAIR_DUE.follows,)
    assert not status_of(seeing(part)).do


@pytest.mark.parametrize("part", REPAIR_OF)
def test_873_across_a_bad_link_only_what_needs_no_other_member_is_repaired(part):
    o = seeing(part).but(disk=KNOWS_ALL, links=reports({B, C}))

    if part in (VHOST, LISTENER, REPLICA):
        assert fires(874, o, act.StartOperation).actions[0].kind is REPAIR_OF[part]
    else:
        assert decide(MONITOR_RULES, o).rule == 873


def test_stopped_shovels_are_reported_and_refuse_no_client():
    [note] = notes_of(seeing(SHOVELS, queues=[WHOLE]))

    assert note.what == f"STUCK, the shovel plugin has stopped: shovels on {C}"


def test_a_plugin_that_stays_silent_is_reported_and_not_started_again():
    silent = replace(SHOVELS, state=PartState.SILENT)
    [note] = notes_of(seeing(silent, queues=[WHOLE]))

    assert note.what == f"STUCK, a plugin does not answer: shovels on {C}"
    assert not repairs.diagnose(seeing(silent).queues)
    assert not notes_of(seeing(replace(silent, lasting=False), queues=[WHOLE]))


def test_no_restart_of_a_member_is_advised_for_a_replica_that_is_repaired():
    assert not status_of(seeing(REPLICA, queues=[replace(SHORT, stuck=frozenset({C}))])).do
    assert status_of(seeing(REPLICA, queues=[replace(SHORT, stuck=frozenset({B, C}))])).do


@pytest.mark.parametrize(
    ("rounds", "is_repaired"),
    [
        pytest.param([[VHOST]] * 2, True, id="lasts"),
        pytest.param([[VHOST]], False, id="once"),
        pytest.param([[VHOST], [], [VHOST]], False, id="worked between"),
        pytest.param([[replace(VHOST, state=PartState.STARTING)]] * 30, False, id="a vhost recovers"),
        pytest.param([[replace(VHOST, state=PartState.UNKNOWN)]] * 30, False, id="unknown"),
        pytest.param([[replace(LISTENER, state=PartState.CLOSED)]] * 30, False, id="suspended"),
        pytest.param(loading("a", *"b" * 30), False, id="a replica recovers"),
        pytest.param(loading(*"aabbc"), True, id="a slow crash loop"),
        pytest.param([*loading(*"ab"), [], *loading(*"cc")], False, id="loaded between"),
    ],
)
def test_only_a_lasting_fault_is_repaired(rounds, is_repaired):
    assert bool(repairs.diagnose(judged(*rounds))) is is_repaired


def test_a_drained_member_has_no_part_that_is_down():
    assert not judged([REPLICA], [REPLICA], drained=frozenset({C})).down_parts


def test_a_new_symptom_is_checked_again_soon():
    fires(872, replace(seeing(replace(VHOST, lasting=False), queues=[WHOLE]), queues_at=NOW - 7), act.Inspect)


def test_temporary_queues_that_were_left_behind_are_named_and_checked_again_soon():
    o = seeing(
        queues=[WHOLE],
        stranded=(StrandedQueues(C, 9, ("shop replies", f"shop {'x' * 150}"), ("shop events", f"shop {'y' * 150}")),),
    )
    [note] = notes_of(o)

    assert "9 temporary queues" in note.what
    assert "clients of shop replies" in note.what
    assert "publishers to shop events" in note.what
    assert len(str(note)) <= REMARK_LIMIT
    fires(872, replace(o, queues_at=NOW - 3, members_changed_at=NOW - 4), act.Inspect)


NOT_REBUILT = {
    "another replica lags": seeing(CRASHING, queues=[replace(SHORT, caught_up=frozenset({A}))]),
    "another replica is silent": seeing(CRASHING, queues=[replace(SHORT, unresponsive=frozenset({B}))]),
    "no leader": seeing(CRASHING, queues=[replace(SHORT, leader=None)]),
    "two replicas": seeing(CRASHING, queues=[replace(SHORT, members=ALL - {B})]),
    "the only replica": seeing(CRASHING, queues=[replace(SHORT, members=frozenset({C}))]),
    "a member is drained": seeing(CRASHING, drained=frozenset({B})),
    "most members are struck": seeing(CRASHING, replace(REPLICA, node=B, name="other")),
    "another member is unknown": seeing(CRASHING, DownPart(B, PartKind.VHOST, PartState.UNKNOWN)),
    "no room beside the old files": seeing(CRASHING, spare_bytes=GIB),
    "the room is unknown": seeing(CRASHING, disks={}),
}


@pytest.mark.parametrize("reason", NOT_REBUILT)
def test_a_replica_that_the_others_cannot_replace_is_only_restarted(reason):
    o = NOT_REBUILT[reason]
    assert [diagnosis.repair.kind for diagnosis in repairs.diagnose(o.queues)] == [OperationKind.RESTART_REPLICAS]
    assert any("NOT REBUILT" in note.what for note in notes_of(o))


@pytest.mark.parametrize("leader", [A, None])
def test_a_queue_whose_followers_both_keep_crashing_gets_the_last_resort_and_no_restart(leader):
    queue = replace(SHORT, leader=leader, stays_leaderless=leader is None)
    both = seeing(CRASHING, replace(CRASHING, node=B), queues=[queue], accepted_damage=frozenset({B, C}))

    [note] = [note for note in notes_of(both) if note.kind is NoteKind.LEADERLESS]
    assert "A queue has lost most of its replicas" in note.do
    assert "some queues stand still" in status_of(both).headline
    assert "some queues stand still" not in status_of(seeing(CRASHING)).headline


def test_diverged_replicas_do_not_count_towards_a_majority():
    diverged = replace(REPLICA, state=PartState.DAMAGED)

    assert "some queues stand still" in status_of(seeing(diverged, replace(diverged, node=B))).headline
    assert "some queues stand still" not in status_of(seeing(diverged)).headline


def test_no_repair_is_advised_for_a_single_replica_whose_member_is_away():
    single = queue("tasks", members={C})
    away = seeing(queues=[replace(single, leader=None, online=frozenset())], running=ALL - {C})
    crashing = seeing(CRASHING, queues=[replace(single, leader=None)])

    assert NoteKind.LEADERLESS not in {note.kind for note in notes_of(away)}
    assert NoteKind.LEADERLESS in {note.kind for note in notes_of(crashing)}


def test_damage_that_the_operator_has_accepted_is_no_sign_of_a_common_cause():
    o = seeing(CRASHING, replace(REPLICA, node=B, name="other"), accepted_damage=frozenset({B, C}))

    assert OperationKind.REBUILD_REPLICA in [diagnosis.repair.kind for diagnosis in repairs.diagnose(o.queues)]


@pytest.mark.parametrize("version", ["4.1.8", None])
def test_nothing_is_rebuilt_unless_the_versions_are_equal(version):
    assert repairs.due(seeing(CRASHING, version=version)) is None
    assert repairs.due(seeing(REPLICA, version=version)) is not None


def test_nothing_is_tried_while_the_earlier_tries_are_unknown():
    assert repairs.due(seeing(queues=[UNTRACKED], repair_tries=None)) is None


def test_replicas_are_rebuilt_one_at_a_time():
    o = seeing(CRASHING, replace(CRASHING, name="z"), queues=[SHORT, replace(SHORT, name="z")])
    assert repairs.due(o).parts == (CRASHING,)


def test_no_part_is_taken_for_another():
    names = [("a b", "c"), ("a", "b c"), ("'a", "b' c"), ("port", LISTENER.name), ("vhost", VHOST.vhost)]
    parts = [VHOST, LISTENER, *(replace(REPLICA, vhost=vhost, name=name) for vhost, name in names)]
    assert len({part.label for part in parts}) == len(parts)


def test_a_hopeless_part_does_not_use_up_the_tries_of_another():
    other = replace(VHOST, vhost="other")
    o = seeing(VHOST, other, repair_tries={(REPAIR_OF[VHOST], VHOST.label): USED_UP})
    assert repairs.due(o).parts == (other,)


@pytest.mark.parametrize(("part", "kind"), REPAIR_OF.items())
def test_no_command_is_cut_short_when_the_tries_are_used_up(part, kind):
    for length in range(1, 256):
        named = replace(part, vhost="v" * length)
        o = seeing(named, queues=[replace(SHORT, vhost=named.vhost)], repair_tries={(kind, named.label): USED_UP})
        assert repairs.due(o) is None
        assert notes_of(o)[0].do
        assert max(len(str(note)) for note in notes_of(o)) <= REMARK_LIMIT


# Only a plugin can be silent, and only a replica damaged or altered.
@pytest.mark.parametrize("state", sorted(set(PartState) - {PartState.SILENT, PartState.DAMAGED, PartState.ALTERED}))
def test_clients_are_not_called_ok_beside_a_part_that_may_refuse_them(state):
    def headline(*parts):
        notes = notes_of(seeing(*parts, queues=[WHOLE]))
        return status(store({A: replace(said(A), notes=notes), B: replace(said(B), drained=True), C: said(C)})).headline

    part = replace(VHOST, state=state)
    assert status_of(seeing(part, queues=[WHOLE])).verdict is Verdict.DEGRADED
    assert "clients OK" in headline()
    assert "clients OK" not in headline(part)


def test_748_a_join_that_waits_only_for_a_repair_makes_way():
    """748: the repair needs the record."""
    join = operation(OperationKind.JOIN, C, executor=C, ready=True)
    fires(748, seeing(queues=[UNTRACKED], under_way=join), act.EndOperation)
    fires(748, seeing(REPLICA, under_way=join), act.EndOperation)
    fires(990, seeing(queues=[UNTRACKED, SHORT], under_way=join))


@pytest.mark.parametrize(("is_moving", "stuck"), [(False, {C}), (True, set())])
def test_a_streams_replica_that_never_finishes_its_start_is_stuck(is_moving, stuck):
    history, starting = QueueHistory(), queue("events", kind=QueueKind.STREAM, caught_up=ALL - {C})
    streams = [replace(starting, behind=frozenset({(C, turn)} if is_moving else ())) for turn in range(3)]
    seen = [history.judge(report(stream), turn * STREAM_START_SECONDS / 2) for turn, stream in enumerate(streams)]
    assert [inspected.queues[0].stuck for inspected in seen] == [set(), set(), stuck]


def test_a_streams_replica_that_is_started_again_and_again_is_stuck():
    history = QueueHistory()
    starting = queue("events", kind=QueueKind.STREAM, caught_up=ALL - {C})
    streams = [starting, replace(starting, online=ALL - {C}), starting]

    seen = [history.judge(report(stream), turn * STREAM_START_SECONDS / 2) for turn, stream in enumerate(streams)]

    assert seen[-1].queues[0].stuck == {C}


def test_the_manual_has_the_same_commands():
    manual = (Path(__file__).parents[3] / "docs/disks.md").read_text()
    assert repairs.START_REPLICAS in manual
    assert repairs.SET_VHOSTS_ASIDE in manual
