"""Three notifiers on a simulated clock, with a shared history: who sends what, and how often."""

import time
from dataclasses import replace
from itertools import count
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from rmqcluster.base.config.settings import Paths, Secret, Settings
from rmqcluster.broker.node.files import DataVolume
from rmqcluster.cluster.core.model import Lease, StoreView, View
from rmqcluster.cluster.core.records import Event
from rmqcluster.cluster.core.remarks import Code
from rmqcluster.cluster.core.risks import DAY_SECONDS, Risk, RiskKind
from rmqcluster.cluster.core.workload.report import Subject, SubjectType, WarningKind, WorkloadReport, WorkloadWarning
from rmqcluster.cluster.status.model import Status, Verdict
from rmqcluster.supervisor.agent.news import report_deleted_queues
from rmqcluster.supervisor.notify.delivery import HttpFailure
from rmqcluster.supervisor.notify.outbox import KEPT_SECONDS, NOTICES_MAX, OVERDUE_SECONDS
from rmqcluster.supervisor.notify.reminders import Reminders
from rmqcluster.supervisor.run import notifier

A, B, C = NODES = "rabbit@a", "rabbit@b", "rabbit@c"
URL = Secret("http://127.0.0.1/unused")
HEALTHY = Status(Verdict.HEALTHY, "", (), (), (), "id-1", 3, 1, A, None, (), True, 0.0)
DEGRADED, UNAVAILABLE = (replace(HEALTHY, verdict=verdict) for verdict in (Verdict.DEGRADED, Verdict.UNAVAILABLE))
BLOCKED, WITHOUT_REDIS = replace(DEGRADED, alarms=("disk rabbit@a",)), replace(DEGRADED, redis_reachable=False)
CHANGING = replace(DEGRADED, change="restart")
EXPIRING = replace(HEALTHY, risks={RiskKind.CA: Risk("in 20 days", "replace it", 7)})
EXPIRING_SOON = replace(HEALTHY, risks={RiskKind.CA: Risk("in 6 days", "replace it", 1)})
RENEWED = replace(HEALTHY, risks={RiskKind.CA: None})


class World:
    """B has the lease. `present` are announced, and `members` run a notifier."""

    def __init__(self, directory):
        self.directory, self.now, self.status, self.holder = directory, 0.0, HEALTHY, B
        self.present, self.members, self.beat_at = set(), {}, {}
        self.history, self.unwritten, self.ids = [], [], count()
        self.heard, self.calls, self.attempts, self.refuses = [], [], 0, lambda node, news: False
        self.unix_start = time.time()
        self.refusal = "refused"
        self.warn()
        self.start(*NODES)

    def start(self, *nodes):
        for node in nodes:
            settings = Settings(node, URL, paths=Paths(self.directory), notify_url=URL, heartbeat_url=URL)
            DataVolume(settings).state_dir.mkdir(parents=True, exist_ok=True)
            self.members[node] = notifier.Notifier(
                settings,
                lambda node=node: self._snapshot(node),
                SimpleNamespace(send=self._receive, call=lambda _, node=node: self.calls.append(node)),
                lambda event: self.unwritten.append(replace(event, at=self.unix_start + self.now)),
                SimpleNamespace(say=lambda *_, **__: None),
                lambda: self.now,
                lambda: self.unix_start + self.now,
            )
            self.present.add(node)

    def kill(self, node):
        del self.members[node]
        self.present.remove(node)

    def warn(self, *ids):
        queue = Subject(SubjectType.QUEUE, "/", "orders")
        warnings = (WorkloadWarning(WarningKind.BACKLOG, queue, "orders grows", "by shop", id=name) for name in ids)
        self.report = WorkloadReport(1, 0.0, B, tuple(warnings))

    def run(self, seconds, status=None):
        """Who sent what in that time."""
        self.status, self.heard, self.calls = status or self.status, [], []
        for _ in range(int(seconds) // 5):
            self.now += 5
            for node, member in self.members.items():
                member.look()
                member.send(URL)
                if self.now >= self.beat_at.get(node, 0):
                    self.beat_at[node] = self.now + member.beat(URL)
            while self.status.redis_reachable and self.unwritten:
                self.history.append(replace(self.unwritten.pop(0), id=str(next(self.ids))))
        return self.heard

    def _snapshot(self, node):
        store = StoreView(lease=Lease(self.holder, "i", 1), announcements=dict.fromkeys(self.present))
        view, store = View(frozenset(NODES), frozenset(self.present)), store if self.status.redis_reachable else None
        observation = SimpleNamespace(me=node, store=store, view=view, stop_asked_at=None)
        return SimpleNamespace(observation=observation, events=self.history, workload=self.report)

    def _receive(self, _url, message):
        fields, self.attempts = message.fields, self.attempts + 1
        news = fields.get("condition") or fields.get("repair") or fields.get("slow_disk")
        news = news or fields.get("queue_deleted")
        if "risk" in fields:
            news = f"{fields['event']} {fields['risk']['kind']}"
        news = news or f"{fields['warning']['id']} {fields['event'].removeprefix('warning_')}"
        if self.refuses(message.origin.node, news):
            return self.refusal
        self.heard.append((message.origin.node, news))
        return ""


@pytest.fixture
def world(tmp_path, monkeypatch):
    world = World(tmp_path)
    monkeypatch.setattr(notifier, "status_of", lambda *_, **__: world.status)
    assert world.run(120, UNAVAILABLE) + world.run(80, HEALTHY) == [], "a first start is no news"
    return world


def test_a_warning_is_told_once_when_it_begins_and_once_when_it_ends(world):
    world.warn("w1")
    assert world.run(5) == [(B, "w1 began")]
    world.report = world.report.outdated("nobody reports")
    assert world.run(200) == []
    world.report = None
    assert world.run(200) == []
    world.warn()
    assert world.run(200) == [(B, "w1 ended")]
    assert "shop" not in str(world.history), "the history is shown without the token"


def test_nothing_is_repeated_after_a_flush_new_lease_holders_and_a_restart_of_each(world):
    world.warn("w1")
    assert world.run(60, BLOCKED) == [(B, "w1 began"), (B, "blocked")]
    world.history.clear()
    for node in NODES:
        world.start(node)
        world.holder = node
        assert world.run(300) == []
    world.warn()
    assert world.run(200, HEALTHY) == [(C, "w1 ended"), (C, "healthy")]


def test_what_a_dying_lease_holder_did_not_send_is_sent_by_the_next(world):
    world.warn("w1")
    world.kill(B)
    assert world.run(200, DEGRADED) == [(A, "w1 began"), (A, "degraded")]


def test_the_next_in_line_stands_in_for_an_older_release(world):
    del world.members[B]
    world.warn("w1")
    assert world.run(200) == [(A, "w1 began")]


def test_the_next_in_line_stands_in_for_a_member_that_cannot_reach_the_receiver(world):
    world.refuses = lambda node, _: node == B
    world.warn("w1")
    assert world.run(60) == [(A, "w1 began")]
    world.refuses = lambda *_: False
    assert world.run(600) == []


def test_a_short_loss_of_redis_is_told_once_and_a_long_one_once_by_each(world):
    assert world.run(170, WITHOUT_REDIS) == [(B, "coordination_lost")]
    world.holder = A
    assert world.run(200, HEALTHY) == [(A, "healthy")]
    assert world.run(1500, WITHOUT_REDIS) == [(node, "coordination_lost") for node in NODES]
    assert world.run(200, HEALTHY) == [(A, "healthy")]


def test_the_loss_of_redis_together_with_the_lease_holder_is_told_at_once(world):
    world.kill(B)
    assert world.run(20, WITHOUT_REDIS) == [(A, "coordination_lost")]


def test_the_all_clear_follows_an_outage_of_everything(world):
    assert world.run(30, UNAVAILABLE) == [(B, "unavailable")]
    world.history.clear()
    world.start(*NODES)
    assert world.run(40) + world.run(30, DEGRADED) + world.run(200, HEALTHY) == [(B, "healthy")]


def test_the_last_verdict_is_stored_in_the_released_format(world, tmp_path):
    world.run(60, UNAVAILABLE)
    assert [file.read_text() for file in tmp_path.rglob("notified-verdict")] == ["UNAVAILABLE"] * len(NODES)


def test_a_start_that_does_not_succeed_is_told(world):
    world.start(*NODES)
    assert world.run(300, UNAVAILABLE) == [(B, "unavailable")]


def test_neither_a_blip_nor_the_steps_of_a_recovery_are_told(world):
    assert world.run(15, UNAVAILABLE) + world.run(100, HEALTHY) == []
    assert world.run(20, UNAVAILABLE) == [(B, "unavailable")]
    assert world.run(40, DEGRADED) + world.run(100, HEALTHY) == [(B, "healthy")]


@pytest.mark.parametrize(("bad_seconds", "good_seconds", "told"), [(10, 10, 1), (30, 90, 5)])
def test_flapping_is_told_and_then_damped(world, bad_seconds, good_seconds, told):
    heard = []
    for _ in range(12):
        heard += world.run(bad_seconds, BLOCKED) + world.run(good_seconds, HEALTHY)
    assert (len(heard), heard[-1]) == (told, (B, "blocked"))
    assert world.run(700) == [(B, "healthy")]


def test_members_that_disagree_are_damped_too(world, monkeypatch):
    monkeypatch.setattr(notifier, "status_of", lambda seen, *_, **__: DEGRADED if seen.observation.me == A else HEALTHY)
    assert [node for node, _ in world.run(800)] == [A, B, A, B, A]


def test_a_planned_change_is_told_only_if_it_hurts_or_hangs(world):
    assert world.run(500, CHANGING) + world.run(10, HEALTHY) == []
    assert world.run(700, CHANGING) == [(B, "degraded")]
    assert world.run(20, replace(UNAVAILABLE, change="restart")) == [(B, "unavailable")]


def test_a_receiver_that_returns_gets_what_it_missed_in_order_and_the_history_has_the_failure(world):
    world.refuses = lambda *_: True
    world.warn("w1")
    world.run(300)
    world.warn()
    world.run(300)
    assert sorted(event.actor for event in world.history if event.kind == "undelivered") == [A, B, C]
    world.refuses = lambda *_: False
    assert [news for _, news in world.run(900)] == ["w1 began", "w1 ended"]
    assert "works again" in str(world.history)


def test_a_refused_message_holds_up_no_other_and_is_given_up(world):
    world.refuses = lambda _, news: news == "w1 began"
    world.warn("w1")
    world.run(600)
    world.warn("w1", "w2")
    assert world.run(5) == [(B, "w2 began")]
    world.run(3100)
    assert world.attempts < 25 * len(NODES)
    assert "gave up on 1 " in world.history[-1].text


def test_a_flood_is_cut_and_sent_by_one_member(world):
    world.warn(*map(str, range(NOTICES_MAX + 7)))
    assert world.run(200) == [(B, f"{number} began") for number in range(40)]
    assert "gave up on 7 " in world.history[0].text


def test_a_lease_that_never_rests_does_not_silence_all(world):
    world.warn("w1")
    heard = []
    for turn in range(int(OVERDUE_SECONDS) // 5 + 1):
        world.holder = (A, B)[turn % 2]
        heard += world.run(5)
    assert {news for _, news in heard} == {"w1 began"}


@pytest.mark.parametrize(
    ("status", "calls"),
    [(HEALTHY, 3), (BLOCKED, 3), (WITHOUT_REDIS, 3), (UNAVAILABLE, 0), (replace(HEALTHY, verdict=Verdict.UNKNOWN), 0)],
)
def test_one_member_calls_the_heartbeat_every_minute_while_a_majority_serves(world, status, calls):
    world.run(180, status)
    assert world.calls == [B] * calls


def test_without_a_url_there_is_no_thread(tmp_path):
    assert notifier.Notifier(Settings(A, URL, paths=Paths(tmp_path)), None, None, None, None).steppers() == []


@pytest.mark.parametrize("outcome", ["done", "failed"])
def test_a_recent_repair_is_told_once(world, outcome):
    end = Event(B, outcome, "of a stream", operation="recent", at=time.time(), code=Code.REPAIR)
    world.unwritten += [replace(end, operation="old", at=end.at - KEPT_SECONDS - 1), end]
    assert world.run(200) == [(B, {"id": "recent", "outcome": outcome})]
    world.start(*NODES)
    assert world.run(200) == []


def test_a_slow_disk_is_told_once(world):
    world.unwritten.append(Event(A, "disk", "it is slow", operation="slow", at=time.time(), code=Code.SLOW_DISK))
    assert world.run(200) == [(B, {"id": "slow", "member": A})]


@pytest.mark.parametrize("queues", [("/fog a",), ("/fog a", "/fog b")])
def test_deleted_queues_are_told_once(world, queues):
    events = []
    report_deleted_queues(A, Mock(), events.append, queues)
    [event] = events
    world.unwritten.append(replace(event, at=time.time()))

    assert event.text.endswith(", ".join(queues))
    assert world.run(200) == [(B, {"id": event.operation})]


def test_a_risk_is_told_by_one_member_with_reminders_and_an_all_clear(world):
    assert world.run(200, RENEWED) + world.run(60, EXPIRING) + world.run(100, RENEWED) == []
    assert world.run(300, EXPIRING) == [(B, "risk ca")]
    for days, status, times in ((6, EXPIRING, 0), (1, EXPIRING, 1), (0.9, EXPIRING_SOON, 0), (0.1, EXPIRING_SOON, 1)):
        world.now += days * DAY_SECONDS
        assert world.run(300, status) == [(B, "risk ca")] * times
    assert world.run(300, HEALTHY) == [], "unknown is no all-clear"
    assert world.run(300, RENEWED) == [(B, "risk_ended ca")]
    assert world.run(300, EXPIRING) == [(B, "risk ca")]


def test_a_risk_from_before_the_start_is_told_once_whatever_restarts(world):
    world.start(*NODES)
    assert world.run(300, EXPIRING) == [(B, "risk ca")]
    world.start(*NODES)
    assert world.run(300) == []
    world.history.clear()
    world.start(*NODES)
    assert world.run(300) == []
    del world.members[B]
    assert world.run(300, RENEWED) == [(A, "risk_ended ca")]


def test_a_risk_outlasts_a_long_outage_of_the_receiver(world):
    world.refuses = lambda *_: True
    world.run(KEPT_SECONDS + 200, EXPIRING)
    world.refuses = lambda *_: False
    assert [news for _, news in world.run(600)] == ["risk ca"]


@pytest.mark.parametrize("saved", ["", "[]", '{"t": 1}', '{"t": [1e999, true]}', '{"t": [99999999999, true]}'])
def test_neither_a_damaged_file_nor_a_clock_that_was_ahead_silences_a_risk(saved):
    reminders = Reminders(saved)
    assert any(reminders.is_news(now, now, "t", Risk("", "", 1)) for now in (0, DAY_SECONDS, DAY_SECONDS + 100))


def test_retry_after_holds_back_all_that_a_member_would_send(world):
    world.kill(A)
    world.kill(C)
    world.refusal = HttpFailure("too many")
    world.refusal.wait_seconds = 200
    world.refuses = lambda *_: world.attempts == 1
    world.warn("w1", "w2")
    assert world.run(195) == []
    assert sorted(world.run(30)) == [(B, "w1 began"), (B, "w2 began")]
    world.members[B]._courier.call = lambda _: world.refusal
    assert world.members[B].beat(URL) == 200
