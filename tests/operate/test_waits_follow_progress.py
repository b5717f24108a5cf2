"""Commands wait while work advances, unless the operator has set a timeout. The clock is simulated."""

from dataclasses import replace
from functools import partial
from types import SimpleNamespace

import pytest

from rmqcluster.base.retry import Retry
from rmqcluster.cluster.core.model import Policy
from rmqcluster.cluster.core.progress import BOOT, WorkProgress
from rmqcluster.cluster.core.records import Event
from rmqcluster.errors import Busy
from rmqcluster.operate import operation_progress, waiting
from tests.support.builders.status_builder import ALL, BOOTING, REBALANCE, A, B, C, said, status, store

HOUR = 3600


class SlowCluster:
    """A clock, and a store whose operation is renewed until `renewed_until`, and is done after two hours."""

    def __init__(self):
        self.now = 0.0
        self.renewed_until = 2 * HOUR
        self.operation = None
        self.session = SimpleNamespace(store=self, settings=SimpleNamespace(policy=Policy()))

    def monotonic(self):
        return self.now

    def sleep(self, _seconds):
        self.now += 30

    def recent_events(self, _count):
        return []

    def apply(self, start):
        self.operation = replace(REBALANCE, id=start.id, kind=start.kind)
        return True

    def wait_for_event(self, _last_id, seconds):
        self.sleep(seconds)
        kind = {30: "begun", 2 * HOUR: "done"}.get(self.now)
        return [Event(A, kind, "spread", operation=self.operation.id)] if kind else []

    def snapshot(self):
        is_recorded = self.operation is not None and self.now < self.renewed_until
        announcements = {node: said(node, operations=frozenset({"spread"})) for node in ALL}
        return store(announcements, operation=self.operation if is_recorded else None, operation_left_seconds=300)


@pytest.fixture
def cluster(monkeypatch):
    slow = SlowCluster()
    for module in (waiting, operation_progress):
        monkeypatch.setattr(module, "time", slow)
        monkeypatch.setattr(module, "Retry", partial(Retry, sleep=slow.sleep, monotonic=slow.monotonic))
    return slow


def test_an_operation_is_followed_for_as_long_as_it_is_renewed(cluster):
    assert waiting.spread_replicas(cluster.session, None, print).word == "done"
    assert cluster.now == 2 * HOUR


def test_an_operation_whose_record_has_gone_is_not_awaited(cluster):
    cluster.renewed_until = HOUR
    assert waiting.spread_replicas(cluster.session, None, print).word == "unknown"
    assert HOUR < cluster.now < HOUR + 300


def test_a_timeout_ends_the_wait_for_an_operation_that_advances(cluster):
    with pytest.raises(Busy):
        waiting.spread_replicas(cluster.session, HOUR, print)
    assert HOUR <= cluster.now < HOUR + 60


@pytest.mark.parametrize(
    ("timeout", "hangs_at", "ends_at"), [(None, HOUR, 2400), (None, 900, 900 + 180), (600, HOUR, 600), (600, 30, 600)]
)
def test_wait_follows_a_boot_of_40_minutes(cluster, monkeypatch, timeout, hangs_at, ends_at):
    def read_status(_session):
        boot = WorkProgress(C, BOOT, 10, 4800, worked_seconds=int(min(cluster.now, hangs_at)))
        booting = store({A: said(A), B: said(B), C: said(C, **BOOTING, progress=(boot,))})
        return status(booting if cluster.now < 2400 else store())

    monkeypatch.setattr(waiting, "read_status", read_status)
    lines = []
    result = waiting.wait_for_members(cluster.session, None, False, timeout, lines.append)
    assert (cluster.now, result is not None) == (ends_at, ends_at == 2400)
    assert "rabbit@c BOOTING: 10 of 4,800 queues recovered, time left not known yet" in lines
