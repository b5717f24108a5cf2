"""Hung statistics are told from a failure of the whole management API."""

import pytest

from rmqcluster.base.broker_statistics import read_despite_statistics, without_statistics
from rmqcluster.broker.http import ReplyLost

PATH = "/api/nodes"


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
