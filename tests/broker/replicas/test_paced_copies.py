"""A member receives large queues in turn, and the inspections say how far it is."""

import base64
import json
import re
from dataclasses import replace

import pytest

from rmqcluster.broker.replicas import commands, disks
from rmqcluster.broker.replicas.commands import Replicas
from rmqcluster.cluster.core import placement
from rmqcluster.cluster.core.queues import facts, growth
from rmqcluster.cluster.core.queues.copies import HUNG_SECONDS
from rmqcluster.cluster.core.queues.facts import CopyProgress, QueueReport
from rmqcluster.errors import CommandFailed
from tests.support.builders.rule_builder import ALL, A, B, C, queue

MIB = 2**20


class Brokers(Replicas):
    """Queues that A leads and B follows, each with so many entries of 1 MiB. `written` has the positions of C."""

    def __init__(self, **lengths):
        super().__init__(self, A, 3, sleep=self.wait, monotonic=lambda: self.now)
        self.now = 1000.0
        self.lengths = lengths
        self.written = {}
        self.snapshot_bytes = 0
        self.running = ALL
        self.measurable = ALL
        self.refusing = set()
        self.add_seconds = 0.0
        self.measurements = 0

    def wait(self, seconds):
        self.now += seconds

    def after(self, seconds, **written):
        self.wait(seconds)
        self.written |= written
        return self.queues()

    def look(self, deadline_seconds=0):
        return QueueReport(tuple(map(self.facts_of, self.lengths)), ALL, self.running)

    def facts_of(self, name):
        if name not in self.written:
            return queue(name, members={A, B})
        level = queue(name, online=self.running, caught_up=self.running)
        if self.written[name] == self.lengths[name] or C not in self.running:
            return level
        return replace(level, caught_up=ALL - {C}, behind=frozenset({(C, self.written[name])}))

    def read_json(self, expression, **_):
        assert expression == disks.EXPRESSION
        self.measurements += 1
        return {node: self.disk_of(node) for node in self.running & self.measurable}

    def disk_of(self, node):
        positions, more_bytes = (self.written, self.snapshot_bytes) if node == C else (self.lengths, 0)
        replicas = [["/fog", name, last * MIB + more_bytes] for name, last in positions.items()]
        logs = [["/fog", name, 0, last] for name, last in positions.items()]
        return {"replicas": replicas, "logs": logs, "df": "", "free": 2**40, "limit": 0, "machine": node}

    def eval_json(self, expression, **_):
        names = json.loads(base64.b64decode(re.findall(r'decode\(<<"(.*?)"', expression)[-1]))
        self.wait(self.add_seconds * len(names))
        self.written |= {name: 0 for name in names if name not in self.refusing}


def growing(**lengths):
    brokers = Brokers(**lengths)
    brokers.grow()
    return brokers


def test_small_queues_come_first_and_large_ones_in_turn():
    brokers = growing(huge=2000, large=1000, medium=10, small=0)
    assert list(brokers.written) == ["small", "medium", "large"]

    report = brokers.after(5, medium=10, large=500)
    assert growth.missing_count(report, ALL) == 0
    assert not facts.all_caught_up(report, ALL)

    assert growth.missing_count(brokers.after(5, large=950), ALL) == 1
    brokers.grow()
    assert "huge" in brokers.written


def test_an_empty_queue_does_not_wait_for_a_copy():
    brokers = growing(large=1000, huge=2000)
    brokers.lengths["new"] = 0
    brokers.grow()

    assert list(brokers.written) == ["large", "new"]


def test_the_total_includes_what_waits_and_what_is_finished():
    brokers = growing(large=1000, huge=2000)

    assert brokers.after(5, large=400).copies == {C: CopyProgress(400 * MIB, 3000 * MIB, 2, 600 * MIB)}
    assert brokers.after(5, large=1000).copies == {C: CopyProgress(1000 * MIB, 3000 * MIB, 1, 0)}
    brokers.grow()
    assert brokers.after(5, huge=500).copies == {C: CopyProgress(1500 * MIB, 3000 * MIB, 1, 1500 * MIB)}
    assert brokers.after(5, huge=2000).copies == {}


def test_a_copy_that_hangs_is_stuck_and_gives_up_its_turn():
    brokers = growing(large=1000, huge=2000)
    advanced_at = brokers.after(5, large=400).copied_at
    assert advanced_at == brokers.now

    paused = brokers.after(HUNG_SECONDS - 1)
    assert (paused.queues[0].stuck, growth.missing_count(paused, ALL)) == (set(), 0)
    hung = brokers.after(1)
    assert (hung.queues[0].stuck, growth.missing_count(hung, ALL), hung.copied_at) == ({C}, 1, advanced_at)


def test_a_snapshot_advances_a_copy_unless_it_keeps_starting_again():
    brokers = growing(large=1000)
    for size in range(1, 10):
        brokers.snapshot_bytes = size * MIB
        report = brokers.after(30)
        assert (report.copied_at, report.queues[0].stuck) == (brokers.now, set())

    for size in (1, 5, 9):
        brokers.snapshot_bytes = size * MIB
        assert brokers.after(30).copied_at == report.copied_at


def test_a_member_that_cannot_be_measured_keeps_its_progress():
    brokers = growing(large=1000)
    before = brokers.after(5, large=400)
    brokers.measurable = {A, B}
    unmeasured = brokers.after(5, large=500)

    assert (unmeasured.copies, unmeasured.copied_at) == (before.copies, before.copied_at)


def test_a_queue_that_refuses_its_replica_does_not_keep_the_turn():
    brokers = Brokers(large=1000, larger=2000, huge=3000)
    brokers.refusing = {"large"}
    with pytest.raises(CommandFailed, match="could not be added"):
        brokers.grow()

    assert list(brokers.written) == ["larger"]


def test_growth_that_takes_long_is_left_to_the_next_call():
    brokers = Brokers(**{f"queue-{number}": 0 for number in range(2 * commands.GROWN_AT_ONCE)})
    brokers.add_seconds = 2.0
    brokers.grow()
    assert len(brokers.written) == commands.GROWN_AT_ONCE

    brokers.grow()
    assert brokers.written == brokers.lengths


def test_a_returning_member_copies_only_what_it_has_missed():
    brokers = Brokers(large=1000)
    brokers.after(0, large=1000)
    brokers.running = ALL - {C}
    brokers.lengths["large"] = 1600
    assert brokers.after(30).copies == {}

    brokers.running = ALL
    brokers.after(30)
    assert brokers.after(5, large=1200).copies == {C: CopyProgress(200 * MIB, 600 * MIB, 1, 400 * MIB)}


def test_lag_under_load_is_no_copy_and_costs_no_measurement():
    brokers = Brokers(busy=1000)
    brokers.after(0, busy=1000)
    brokers.lengths["busy"] = 1600
    report = brokers.after(30, busy=1200)

    assert (report.copies, report.copied_at, brokers.measurements) == ({}, 0.0, 0)


def test_a_copy_ends_under_load_although_the_replica_still_lags():
    brokers = growing(busy=1000)
    brokers.lengths["busy"] = 1100

    assert brokers.after(5, busy=1090).copies == {}


@pytest.mark.parametrize("plan", [placement.spreading, lambda report: placement.evacuation(report, B, ALL - {B})])
def test_replicas_also_move_in_turn(plan):
    brokers = Brokers(huge=2000, large=1000, small=0)
    brokers.take(plan(brokers.queues()))
    assert list(brokers.written) == ["small", "large"]

    steps = plan(brokers.after(5, large=500))
    assert steps.add == []
    assert "/fog huge" in steps.labels
    assert [queue.name for queue, _ in plan(brokers.after(5, large=1000)).add] == ["huge"]
