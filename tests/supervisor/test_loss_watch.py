"""How a supervisor reports the purges and deletions that its broker's detector has seen."""

from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from rmqcluster.base.commands import PLAIN
from rmqcluster.broker.node import purge_detector
from rmqcluster.cluster.core.points import LastPoint, PointsRecord
from rmqcluster.cluster.core.queues.purges import LossKind
from rmqcluster.cluster.core.remarks import Code
from rmqcluster.cluster.core.risks import BackupFacts
from rmqcluster.cluster.store.history import EventHistory
from rmqcluster.supervisor.notify.messages import Origin
from rmqcluster.supervisor.notify.outbox import Outbox
from rmqcluster.supervisor.run.loss_watch import LossWatch
from tests.support.builders.history_builder import EVENING, loss, loss_event
from tests.support.builders.rule_builder import A, B, committed, member, serving

POINTS = BackupFacts(points=PointsRecord("host", "one", 60, EVENING, EVENING, LastPoint(1, EVENING, "host", True)))


class Rig:
    def __init__(self, monkeypatch):
        self.now, self.losses, self.sent = 0.0, [], []
        self.observation = serving()
        self.history = EventHistory(lambda: EVENING + self.now)
        self.start = Mock()
        monkeypatch.setattr(purge_detector, "start", self.start)
        monkeypatch.setattr(purge_detector, "losses_since", lambda _, serial: (self.losses[serial:], len(self.losses)))
        self.watch = self.new_watch()

    def new_watch(self):
        return LossWatch(
            lambda: SimpleNamespace(observation=self.observation),
            Mock(),
            self.history,
            lambda event: self.sent.append(self.history.keep(event)),
            Mock(),
            SimpleNamespace(monotonic=lambda: self.now),
            lambda: EVENING + self.now,
        )

    def run(self, seconds, each_step=lambda: ()):
        until = self.now + seconds
        while self.now < until:
            self.losses += each_step()
            self.now += self.watch.step()


@pytest.fixture
def rig(monkeypatch):
    return Rig(monkeypatch)


@pytest.mark.parametrize(("backups", "is_advised"), [(POINTS, True), (BackupFacts(), False)])
def test_a_large_loss_is_notified_with_the_command_where_points_exist(rig, backups, is_advised):
    rig.observation = serving(store=committed(member(B, backups=backups)))
    rig.losses += [loss(0), loss(0, messages=5, account="other")]
    rig.run(10)
    outbox = Outbox(0.0)
    outbox.see_repairs(0.0, rig.history.events(), EVENING, Origin("fog", A, "host", PLAIN, ""))

    assert "shop" not in str([event.as_json() for event in rig.sent])
    notice = outbox.due(100.0)
    text = "\n".join(notice.message.details)
    assert "shop purged 20,500 messages from the queue orders in /" in text
    assert ("restore --queue orders --vhost / --at 2026-03-01T12:00:00Z" in text) is is_advised
    outbox.delivered(100.0, notice)
    assert outbox.due(200.0) is None


def test_a_flood_is_counted_in_few_events_and_hides_no_large_loss(rig):
    def churn():
        return [loss(rig.now, f"job-{rig.now}-{number}", 3, kind=LossKind.DELETION) for number in range(5)]

    rig.run(1800, churn)
    rig.losses.append(loss(rig.now, kind=LossKind.DELETION))
    rig.run(200)

    events = rig.history.events()
    assert len(events) < 40
    assert sum(int(event.values[0]) for event in events) == len(rig.losses)
    assert [event.losses[0].queue for event in rig.sent if event.code == Code.LARGE_LOSS] == ["orders"]


def test_a_queue_that_is_purged_all_day_is_notified_three_times_an_hour(rig):
    rig.run(3000, lambda: [loss(rig.now)])
    assert sum(event.code == Code.LARGE_LOSS for event in rig.sent) == 3


def test_another_members_loss_is_reported_only_if_that_member_does_not(rig):
    reported, orphaned = loss(0, node=B), loss(1, "orphaned", node=B)
    rig.losses += [reported, orphaned]
    rig.history.add([loss_event(reported)])
    rig.run(100)
    assert rig.sent == []

    rig.run(100)
    assert [event.losses for event in rig.sent] == [(orphaned,)]


def test_a_restarted_member_repeats_nothing(rig):
    rig.losses.append(loss(0))
    rig.run(10)
    rig.watch = rig.new_watch()
    rig.run(300)
    assert len(rig.sent) == 1


def test_the_detector_is_off_on_an_unknown_series(rig):
    rig.observation = serving(broker=replace(rig.observation.broker, version="9.0.0"))
    rig.run(10)
    rig.start.assert_not_called()
