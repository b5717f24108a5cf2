"""What is read from the member's own broker or a scheduler, which many requests cannot overload."""

import itertools
import json
import threading
from collections.abc import Callable

import pytest

from rmqcluster.base.retry import Retry
from rmqcluster.cluster.core.bus_peers import ARGUMENT
from rmqcluster.cluster.status.queue_problems import PATH, Problem
from rmqcluster.errors import BrokerUnavailable
from rmqcluster.supervisor.api.answers import Answer
from rmqcluster.supervisor.api.lookups import KEPT_SECONDS, STATISTICS_SECONDS_MIN, lookups, only_when_ready
from tests.support.common import PATIENCE_SECONDS

ALL = ["rabbit@a", "rabbit@b", "rabbit@c"]
GOOD = {"vhost": "/fog", "type": "quorum", "leader": ALL[0], "members": ALL, "online": ALL, "consumers": 1}
ROWS = [
    GOOD | {"name": "good"},
    GOOD | {"name": "lost", "online": ALL[:1], "leader": None},
    GOOD | {"name": "one", "members": ALL[:1], "online": ALL[:1]},
    GOOD | {"name": "left", "consumers": 0, "messages_unacknowledged": 2},
    GOOD | {"name": "grows", "consumers": 0, "messages_details": {"rate": 1.5}},
    GOOD | {"name": "exclusive", "consumers": 0, "messages_unacknowledged": 2, "exclusive": True},
]


@pytest.fixture(autouse=True)
def patient_requests(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("rmqcluster.supervisor.api.lookups.READ_SECONDS", PATIENCE_SECONDS)


def count(ask: Callable[[str, float], object], now: Callable[[], float] = lambda: 0.0) -> Callable[[], Answer]:
    return lookups(ask, None, now)["/queues"]


def test_queues_are_listed_by_problem() -> None:
    """Each list is complete, so a queue may be in several; what is fine is only counted."""
    asked: list[tuple[str, float]] = []
    found = json.loads(count(lambda *question: asked.append(question) or ROWS)().body)
    names = {kind: [row["name"] for row in found[kind]] for kind in Problem}

    assert asked == [(PATH, STATISTICS_SECONDS_MIN)]
    assert (found["queues"], found["statistics_hang"]) == (5, False)
    assert names == {
        "leaderless": ["lost"],
        "under_replicated": ["lost"],
        "single_replica": ["one"],
        "unacknowledged_without_consumers": ["left"],
        "growing_without_consumers": ["grows"],
    }
    assert found["single_replica"][0]["problem"] == "one copy only: it stands still, or is lost, with a"


def test_the_broker_is_asked_by_one_at_a_time() -> None:
    """While one request waits for the broker, others are sent away at once; then the answer is kept for a moment."""
    now, begun, may_end, asked = 0.0, threading.Event(), threading.Event(), []

    def ask(path: str, seconds: float) -> object:
        asked.append(path)
        begun.set()
        assert may_end.wait(PATIENCE_SECONDS)
        return ROWS

    counting = count(ask, lambda: now)
    first = threading.Thread(target=counting)
    first.start()
    assert begun.wait(PATIENCE_SECONDS)
    busy = counting()
    may_end.set()
    first.join(PATIENCE_SECONDS)

    assert (busy.status, ("Retry-After", "1") in busy.headers) == (503, True)
    assert [counting().status for _ in range(3)] == [200] * 3
    assert len(asked) == 1
    now += KEPT_SECONDS
    assert counting().status == 200
    assert len(asked) == 2


def test_a_slow_list_reaches_a_later_request_and_is_kept_longer(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("rmqcluster.supervisor.api.lookups.READ_SECONDS", 0)
    now = 0.0
    may_end = threading.Event()

    def ask(path: str, seconds: float) -> object:
        nonlocal now
        assert may_end.wait(PATIENCE_SECONDS)
        now += 5
        return ROWS

    counting = count(ask, lambda: now)
    assert counting().status == 503
    may_end.set()
    assert Retry(PATIENCE_SECONDS, 0.01).until(lambda: counting().status == 200)
    now += 20
    assert (counting().status, now) == (200, 25)


def test_a_broker_that_does_not_answer_is_not_asked_again_at_once() -> None:
    """503 with the reason and another way; the next requests get the same without a wait."""
    asked = []

    def ask(path: str, seconds: float) -> object:
        asked.append(path)
        raise BrokerUnavailable("the management API at 127.0.0.1:15672 did not answer in time: \x1b")

    counting = count(ask)
    found = [counting() for _ in range(3)]

    assert {one.status for one in found} == {503}
    assert "did not answer in time: \\x1b. Ask another member" in found[0].body
    assert asked.count(PATH) == 1


@pytest.mark.parametrize(("queues", "seconds_needed", "hang"), [(5, 10_000, True), (5000, 50, False)])
def test_hung_statistics_are_left_out_and_a_long_list_gets_its_time(queues, seconds_needed, hang) -> None:
    def ask(path: str, seconds: float) -> object:
        if path == PATH and seconds < seconds_needed:
            raise BrokerUnavailable("timed out")
        return [GOOD | {"name": str(number)} for number in range(queues)]

    document = json.loads(count(ask)().body)

    assert (document["queues"], document["statistics_hang"]) == (queues, hang)


def test_a_peer_is_data_from_a_stranger() -> None:
    """Its words are escaped, a link that runs something is dropped, and a queue without a description is no peer."""
    evil = {"name": "a\x1b", "host": 7, "console": "javascript:alert(1)"}
    rows = [None, {"arguments": []}, *({"arguments": {ARGUMENT: one}} for one in (evil, evil, "x", {"name": 1}))]
    found = json.loads(lookups(lambda *_: {"items": rows}, None)["/peers"]().body)

    assert found == [{"name": "a\\x1b", "instance": "", "host": "", "version": "", "console": ""}]


def test_a_scheduler_is_missed_only_after_it_has_answered() -> None:
    """A stack without one shows no tasks; one that has lost it shows no old numbers."""
    counts = {"tasks": {"waiting": 1}, "workers": {"small": 2}}
    answers, clock = iter([None, counts, {"tasks": {"waiting": "many"}}]), itertools.count(step=KEPT_SECONDS)
    read = lookups(lambda *_: None, lambda *_: next(answers), lambda: next(clock))["/tasks"]

    assert json.loads(read().body) == {"tasks": None, "workers": None}
    assert json.loads(read().body) == counts
    assert read().status == 503


@pytest.mark.parametrize(("is_ready", "status", "requests"), [(False, 503, 0), (True, 200, 1)])
def test_a_broker_is_asked_only_while_it_is_ready(is_ready, status, requests):
    paths = []

    def broker(path, seconds):
        paths.append(path)
        return [{"name": "rabbit@a", "running": True, "uptime": 1000}]

    answer = lookups(only_when_ready(broker, lambda: is_ready), None)["/uptimes"]()

    assert (answer.status, len(paths)) == (status, requests)
