"""What a supervisor tells a proxy about another member, and what it records of that."""

import threading
from dataclasses import replace

import pytest

from rmqcluster.cluster.core.model import BrokerPhase, View
from rmqcluster.errors import CommandFailed
from rmqcluster.supervisor.api.answers import Reach, Request
from rmqcluster.supervisor.api.routes import answer
from rmqcluster.supervisor.api.witness import KEPT_SECONDS, REPEAT_SECONDS, VALID_SECONDS, Witness
from tests.support.builders.scenes import ALL, ME, context, snapshot
from tests.support.common import PATIENCE_SECONDS

LOST = "rabbit@c"
MAJORITY = {ME, "rabbit@b"}
WITHOUT_IT = View(ALL, frozenset(MAJORITY))


class Rig:
    def __init__(self, unlinked, wait_seconds=PATIENCE_SECONDS):
        self.unlinked = unlinked
        self.asked = []
        self.events = []
        self.now = 0.0
        self._witness = Witness(self._read, self.events.append, monotonic=lambda: self.now, wait_seconds=wait_seconds)

    def _read(self, node):
        self.asked.append(node)
        if self.unlinked is None:
            raise CommandFailed("no answer")
        return self.unlinked

    def status(self, query="member=c&clients=12", proxy="10.0.0.7", **observed):
        known = replace(
            context(snapshot(**{"view": WITHOUT_IT, **observed})), reach=Reach(witness=self._witness.answer)
        )
        response = answer(Request("GET", "/dropped", query, client=proxy), known)
        if response.on_received:
            response.on_received()
        return response.status


class SlowRig(Rig):
    """Its broker answers only when `finish_reading` is called."""

    def __init__(self):
        super().__init__(MAJORITY, wait_seconds=0.0)
        self._answers = threading.Semaphore(0)

    def _read(self, node):
        self._answers.acquire(timeout=PATIENCE_SECONDS)
        return super()._read(node)

    def finish_reading(self):
        self._answers.release()
        self._witness._readers[LOST].join(PATIENCE_SECONDS)


@pytest.mark.parametrize(
    ("unlinked", "observed", "status"),
    [
        (MAJORITY, {}, 410),
        (set(), {}, 200),  # a view misses a member that only stalls
        ({ME}, {}, 200),
        ({ME, "rabbit@stranger"}, {}, 200),
        (None, {}, 503),
        (MAJORITY, {"phase": BrokerPhase.STARTING}, 503),
    ],
)
def test_only_a_majority_without_a_link_costs_a_member_its_clients(unlinked, observed, status):
    rig = Rig(unlinked)
    assert rig.status(**observed) == status
    assert len(rig.events) == (status == 410)


@pytest.mark.parametrize(
    ("query", "status"),
    [
        ("member=rabbit@c", 410),
        ("member=c", 410),
        ("member=rabbit", 404),
        ("member=a", 404),
        ("member=d", 404),
        ("", 400),
        ("member=c&clients=many", 400),
    ],
)
def test_the_name_must_mean_one_other_member(query, status):
    rig = Rig(MAJORITY)
    assert rig.status(query) == status
    assert rig.asked == ([LOST] if status == 410 else [])
    assert not rig.events


def test_each_proxys_cut_is_recorded_once():
    rig = Rig(MAJORITY)
    rig.status()
    rig.status()
    rig.status("member=c&clients=1", "10.0.0.8")
    assert [(event.kind, event.text.partition(",")[0]) for event in rig.events] == [
        ("disconnect", "the proxy at 10.0.0.7 disconnects 12 clients of rabbit@c"),
        ("disconnect", "the proxy at 10.0.0.8 disconnects 1 client of rabbit@c"),
    ]
    rig.now += REPEAT_SECONDS
    rig.status()
    assert len(rig.events) == 3


def test_many_proxies_share_one_question_to_the_broker():
    rig = Rig(set())
    assert [rig.status(proxy=f"10.0.0.{number}") for number in range(5)] == 5 * [200]
    rig.unlinked = MAJORITY
    rig.now += KEPT_SECONDS
    assert rig.status() == 410
    assert len(rig.asked) == 2


def test_no_broker_is_asked_for_a_member_that_is_seen_running():
    rig = Rig(MAJORITY)
    assert (rig.status(view=View(ALL, ALL)), rig.asked) == (200, [])
    assert rig.status(view=WITHOUT_IT) == 410


def test_a_proxy_that_keeps_asking_is_recorded_once():
    rig = Rig(MAJORITY)
    for _ in range(7):
        assert rig.status() == 410
        rig.now += REPEAT_SECONDS / 2
    assert len(rig.events) == 1


def test_a_late_reading_serves_the_next_request_until_it_is_too_old():
    rig = SlowRig()
    assert [rig.status(), rig.status()] == [503, 503]
    rig.finish_reading()
    assert (rig.asked, rig.events) == ([LOST], [])
    rig.now += VALID_SECONDS / 2
    assert rig.status() == 410
    rig.now += VALID_SECONDS / 2
    assert rig.status() == 503
    rig.finish_reading()


def test_a_reading_is_forgotten_when_the_member_is_seen_running_again():
    rig = SlowRig()
    rig.status()
    rig.finish_reading()
    assert [rig.status(view=View(ALL, ALL)), rig.status()] == [200, 503]
    rig.finish_reading()
