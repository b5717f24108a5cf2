"""Whether a move fits a target's limit in bytes, which only RabbitMQ's statistics can say."""

from itertools import chain, repeat
from types import SimpleNamespace

import pytest

from rmqcluster.errors import OperationRefused
from rmqcluster.operate.messages import requests

WAITING = {"source": 10, "target": 5}
CURRENT = {name: {"messages_ready": count, "message_bytes_ready": 10 * count} for name, count in WAITING.items()}
OUTDATED = [{}, {"messages_ready": 1, "message_bytes_ready": 10}]


class Api:
    """Answers for each queue with these statistics in turn, and then keeps to the last."""

    def __init__(self, statistics):
        self._statistics = {name: chain(rows, repeat(rows[-1])) for name, rows in statistics.items()}

    def rows(self, _path):
        return []

    def get(self, path):
        return {} if path.startswith("/api/overview") else next(self._statistics[path.rpartition("/")[2]])


def move(statistics, arguments):
    mover = SimpleNamespace(count=lambda name, **_: WAITING[name])
    source, target = (
        {"vhost": "/", "name": name, "type": "classic", "auto_delete": False, "arguments": arguments}
        for name in WAITING
    )
    queues, request = requests._Queues(Api(statistics)), requests.MessageRequest("move", "source")
    return requests._checked_limit(mover, queues, (source, target), request)


@pytest.fixture(autouse=True)
def _quick(monkeypatch):
    monkeypatch.setattr(requests, "POLL_SECONDS", 0.001)


@pytest.mark.parametrize("late", WAITING)
def test_a_move_waits_for_statistics_that_lag(late):
    statistics = {name: [*(OUTDATED if name == late else []), row] for name, row in CURRENT.items()}

    assert move(statistics, {"x-max-length-bytes": 150}) == WAITING["source"]
    with pytest.raises(OperationRefused, match="has a length limit"):
        move(statistics, {"x-max-length-bytes": 149})


def test_statistics_that_never_come_matter_only_for_a_limit_in_bytes(monkeypatch):
    monkeypatch.setattr(requests, "STATISTICS_SECONDS", 0.01)
    statistics = dict.fromkeys(WAITING, OUTDATED)

    assert move(statistics, {"x-max-length": 15}) == WAITING["source"]
    with pytest.raises(OperationRefused, match="has a length limit"):
        move(statistics, {"x-max-length-bytes": 10**9})
