"""When a vhost's recovery counts as hung, and what `status` then advises."""

from dataclasses import replace

from rmqcluster.cluster.core import repairs
from rmqcluster.cluster.core.queues import part_faults
from rmqcluster.cluster.core.queues.facts import GAP_SECONDS, QueueHistory
from rmqcluster.cluster.core.queues.parts import HUNG_SECONDS, WORK_STEP, DownPart, PartKind, PartState
from rmqcluster.cluster.core.remarks import NoteKind
from tests.support.builders.rule_builder import B, C, queue, report

INTERVAL = 30.0
UNTIL_HUNG = int(HUNG_SECONDS / INTERVAL) + 1


def recovering(work, node=C, vhost="shop"):
    return DownPart(node, PartKind.VHOST, PartState.STARTING, vhost, work=work)


def judged(rounds, interval=INTERVAL):
    history = QueueHistory()
    reports = (replace(report(queue("tasks")), down_parts=tuple(parts)) for parts in rounds)
    return [history.judge(inspected, turn * interval) for turn, inspected in enumerate(reports)][-1]


def restarts(rounds, interval=INTERVAL):
    notes = part_faults.notes(judged(rounds, interval))
    return [command for note in notes for command in note.commands if command.startswith("restart")]


def test_a_recovery_without_progress_gets_a_command_and_no_repair():
    rounds = [[recovering(5 * WORK_STEP + noise)] for noise in range(UNTIL_HUNG)]

    assert restarts(rounds) == [f"restart-broker {C}"]
    assert not restarts(rounds[:-1])
    assert [note.kind for note in part_faults.notes(judged(rounds))] == [NoteKind.REFUSING, NoteKind.STUCK]
    assert not repairs.diagnose(judged(rounds))


def test_a_slow_recovery_is_not_hung_after_hours():
    rounds = [[recovering(turn // 3 * WORK_STEP)] for turn in range(500)]
    [note] = part_faults.notes(judged(rounds))

    assert note.do.startswith("wait")


def test_progress_withdraws_the_advice():
    assert not restarts([*[[recovering(0)]] * UNTIL_HUNG, [recovering(WORK_STEP)]])


def test_inspections_far_apart_and_unknown_work_prove_nothing():
    assert not restarts([[recovering(0)]] * UNTIL_HUNG, GAP_SECONDS + 1)
    assert not restarts([[recovering(None)]] * UNTIL_HUNG)


def test_a_member_is_left_alone_while_another_of_its_vhosts_may_progress():
    rounds = [*[[recovering(0)]] * UNTIL_HUNG, *[[recovering(0), recovering(0, vhost="later")]] * 2]

    assert not restarts(rounds)


def test_one_member_is_advised_at_a_time():
    assert restarts([[recovering(0, B), recovering(0, C)]] * UNTIL_HUNG) == [f"restart-broker {B}"]
