"""The tables of a stack's queues and permissions."""

from types import SimpleNamespace

from rmqcluster.broker.http import ReplyLost
from rmqcluster.operate import contents


def test_queues_are_shown_while_the_statistics_hang():
    def rows(path):
        if path == "/api/permissions":
            return []
        if "disable_stats=true" not in path:
            raise ReplyLost("timed out")
        return [{"vhost": "/fog", "name": "orders", "arguments": {}}]

    lines = contents.tables(SimpleNamespace(rows=rows)).splitlines()

    assert lines[1].split() == ["/fog", "orders", "?", "?", "-", "?", "1", "of", "1"]
