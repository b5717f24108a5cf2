"""A repair needs lasting evidence and is tried a bounded number of times; the status says who has to act."""

from dataclasses import replace
from pathlib import Path

import pytest

from rmqcluster.cluster.core import actions as act
from rmqcluster.cluster.core import repairs
from rmqcluster.cluster.core.model import ChangeNote
from rmqcluster.cluster.core.operations import KINDS, OperationKind
from rmqcluster.cluster.core.queues.facts import STUCK_SECONDS, QueueHistory
from rmqcluster.cluster.core.remarks import NoteKind
from rmqcluster.cluster.store.fields import REMARK_LIMIT
from tests.cluster.rules.repair_builder import DOWN, KNOWN, SUSPECT, UNTRACKED, USED_UP, notes_of, status_of
from tests.cluster.rules.rule_checks import fires
from tests.support.builders.monitor_builder import holder
from tests.support.builders.rule_builder import ALL, DATA, NOW, A, B, C, member, operation, report

KIND = OperationKind.REPAIR_STREAMS
PEERS = (member(B, operations=KNOWN), member(C, operations=KNOWN))
WITH_OLDER_PEER = (PEERS[0], member(C, operations=KNOWN - {KIND}))
LONG_NAMED = replace(UNTRACKED, name="n" * 255)


def seeing(stream=UNTRACKED, tries=(), announced=PEERS, **in_store):
    o = holder(announced=announced, **in_store)
    return replace(o, queues=replace(report(stream), repair_tries={(KIND, stream.label): tries}), queues_at=NOW)


@pytest.mark.parametrize("o", [seeing(), seeing(tries=USED_UP[1:]), seeing(change=ChangeNote("up"))])
def test_874_repairs_an_untracked_stream(o):
    """874: also during a rollout, which waits for that replica."""
    assert fires(874, o, act.StartOperation).actions[0].kind is KIND


BLOCKED = {
    "the coordinator's state is unknown": seeing(replace(DOWN, stuck=frozenset({C}))),
    "the evidence is new": seeing(SUSPECT),
    "the last try has just ended": seeing(tries=(repairs.RETRY_SECONDS - 1,)),
    "the tries are used up": seeing(tries=USED_UP),
    "a member is older": seeing(announced=WITH_OLDER_PEER),
    "a member is silent": seeing(announced=PEERS[:1]),
    "another operation runs": seeing(operation=operation(OperationKind.GROW, "", executor=B)),
    "the inspection is out of date": replace(seeing(), queues_at=NOW - 2, members_changed_at=NOW, act_failed_at=NOW),
}


@pytest.mark.parametrize("reason", BLOCKED)
def test_874_does_not_begin(reason):
    """874: each of these alone prevents a repair."""
    fires(990, BLOCKED[reason])


def test_a_pause_stops_the_repair_and_its_promise():
    o = seeing(paused="by ann")
    fires(760, o)
    assert NoteKind.REPAIR_DUE.follows not in status_of(o).next


def test_a_suspicion_is_checked_again_soon():
    fires(872, replace(seeing(SUSPECT), queues_at=NOW - 7), act.Inspect)
    fires(990, replace(seeing(DOWN), queues_at=NOW - 7))


@pytest.mark.parametrize(
    ("reports", "is_untracked"),
    [
        ([report(SUSPECT)] * 2, True),
        ([report(replace(SUSPECT, leader=None))] * 2, True),
        ([report(SUSPECT)], False),
        ([report(SUSPECT), report(DOWN), report(SUSPECT)], False),
        ([report(SUSPECT), report(replace(DOWN, lost_actions=frozenset({(C, 8)})))], False),
        ([report(SUSPECT, running={A, C}), report(SUSPECT)], False),
        ([report(SUSPECT, running={C})] * 2, False),
    ],
    ids=["lasts", "no writer", "once", "unknown between", "another action", "a member returned", "no majority"],
)
def test_the_same_lost_action_has_to_last(reports, is_untracked):
    history = QueueHistory()
    judged = [history.judge(inspected, turn * STUCK_SECONDS) for turn, inspected in enumerate(reports)]
    assert bool(repairs.diagnose(judged[-1])) is is_untracked


@pytest.mark.parametrize(
    "stream",
    [UNTRACKED, replace(UNTRACKED, stuck=ALL - {A}), replace(UNTRACKED, leader=None, stays_leaderless=True)],
    ids=["one replica", "two replicas", "the writer"],
)
def test_the_operator_has_nothing_to_do_while_tries_are_left(stream):
    shown = status_of(seeing(stream, USED_UP[1:]))
    assert shown.next == (NoteKind.REPAIR_DUE.follows,)
    assert not shown.do


@pytest.mark.parametrize(
    "o",
    [
        seeing(LONG_NAMED, USED_UP),
        seeing(LONG_NAMED, announced=WITH_OLDER_PEER),
        replace(seeing(LONG_NAMED), disk=replace(DATA, marker=replace(DATA.marker, adopting=True))),
    ],
    ids=["used up", "older member", "not adopted"],
)
def test_the_operator_gets_the_whole_command_when_no_repair_follows(o):
    shown = status_of(o)
    [do] = shown.do
    assert repairs.MOVE_COORDINATOR in do
    assert not shown.next
    assert len(str(notes_of(o)[0])) <= REMARK_LIMIT


def test_the_manual_has_the_same_command():
    assert repairs.MOVE_COORDINATOR in (Path(__file__).parents[3] / "docs/disks.md").read_text()


def test_each_kind_of_repair_has_a_row():
    assert {repair.kind for repair in repairs.REPAIRS} == {kind for kind, row in KINDS.items() if row.repairs}
