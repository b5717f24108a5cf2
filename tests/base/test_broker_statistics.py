"""Hung statistics are told from a failure of the whole management API."""

from threading import Event

import pytest

from rmqcluster.base import broker_statistics
from rmqcluster.base.broker_statistics import FEW_STATISTICS, read_despite_statistics, without_statistics
from rmqcluster.broker.http import ReplyLost
from rmqcluster.errors import TooLarge
from tests.support.common import ENDLESS_SECONDS

PATH = "/api/queues"


@pytest.fixture(autouse=True)
def endless_patience(monkeypatch):
    monkeypatch.setattr(broker_statistics, "LATE_SECONDS", ENDLESS_SECONDS)
    monkeypatch.setattr(broker_statistics, "PATIENCE_SECONDS", ENDLESS_SECONDS)


@pytest.fixture
def released(monkeypatch):
    """Every request counts as late. Those that wait for this event end with the test at the latest."""
    monkeypatch.setattr(broker_statistics, "LATE_SECONDS", 0.0)
    event = Event()
    yield event
    event.set()


def failing_at(*numbers):
    """A broker that answers with the path, except to the requests with these numbers."""
    paths = []

    def ask(path):
        paths.append(path)
        if len(paths) in numbers:
            raise ReplyLost(f"request {len(paths)} timed out")
        return path

    return ask


def test_a_passing_failure_is_not_blamed_on_the_statistics():
    assert read_despite_statistics(failing_at(1), PATH) == (PATH, True)


def test_statistics_that_fail_around_an_answer_without_them_are_left_out():
    assert read_despite_statistics(failing_at(1, 3), PATH) == (without_statistics(PATH), False)


def test_a_broker_that_does_not_answer_at_all_raises_its_first_error():
    with pytest.raises(ReplyLost, match="request 1"):
        read_despite_statistics(failing_at(1, 2), PATH)


def test_another_error_is_not_asked_around():
    paths = []

    def ask(path):
        paths.append(path)
        raise TooLarge("too many queues")

    with pytest.raises(TooLarge):
        read_despite_statistics(ask, PATH)
    assert paths == [PATH]


def test_hung_statistics_are_not_waited_for_until_their_timeout(monkeypatch, released):
    monkeypatch.setattr(broker_statistics, "PATIENCE_SECONDS", 0.0)

    def ask(path):
        return path if path == without_statistics(PATH) else released.wait()

    assert read_despite_statistics(ask, PATH) == (without_statistics(PATH), False)


def test_a_long_list_is_waited_for_and_read_only_once(monkeypatch, released):
    paths = []
    wait = broker_statistics.wait

    def ask(path):
        paths.append(path)
        return path == FEW_STATISTICS or (released.wait() and path)

    def answer_once_awaited(requests, seconds=None, *more):
        if seconds is None:
            released.set()
        return wait(requests, seconds, *more)

    monkeypatch.setattr(broker_statistics, "wait", answer_once_awaited)

    assert read_despite_statistics(ask, PATH) == (PATH, True)
    assert sorted(paths) == sorted([PATH, FEW_STATISTICS])


@pytest.mark.parametrize("does_plain_request_fail", [False, True])
def test_a_stall_of_the_whole_broker_is_not_blamed_on_the_statistics(monkeypatch, released, does_plain_request_fail):
    monkeypatch.setattr(broker_statistics, "PATIENCE_SECONDS", 0.0)

    def ask(path):
        if path != without_statistics(PATH):
            return released.wait() and path
        monkeypatch.setattr(broker_statistics, "PATIENCE_SECONDS", ENDLESS_SECONDS)
        released.set()
        if does_plain_request_fail:
            raise ReplyLost("timed out")
        return path

    assert read_despite_statistics(ask, PATH) == (PATH, True)
