"""A list of all queues gets more time only from a broker that answers and has many."""

import pytest

from rmqcluster.broker.admin import listings
from rmqcluster.broker.http import ManagementClient, ReplyLost
from rmqcluster.cluster.core import bus_peers


def read_slow_list(monkeypatch, path, queue_count):
    def get_with(_logins, client, asked):
        if asked == listings.TOTAL_PATH and queue_count is not None:
            return {"object_totals": {"queues": queue_count}}
        if client.seconds < 30:
            raise ReplyLost("late")
        return ["rows"]

    monkeypatch.setattr(listings, "get_with", get_with)
    return listings.get_listing([], ManagementClient("unused:1", seconds=10), path)


def test_a_large_cluster_gets_more_time(monkeypatch):
    assert read_slow_list(monkeypatch, "/api/queues?columns=name", 9000) == ["rows"]


@pytest.mark.parametrize(("path", "queue_count"), [("/api/queues", 10), ("/api/queues", None), (bus_peers.PATH, 9000)])
def test_any_other_late_answer_is_an_error(monkeypatch, path, queue_count):
    with pytest.raises(ReplyLost):
        read_slow_list(monkeypatch, path, queue_count)
