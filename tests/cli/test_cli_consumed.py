"""Which request `messages peek` and `export` make of their times."""

from datetime import UTC, datetime, timedelta

import click
import pytest

from rmqcluster.backups.replay.model import ReplayQuery
from rmqcluster.cli.messages.choosing import export_request

SINCE = datetime(2026, 3, 1, 13, 4, tzinfo=UTC)
OPTIONS = {"queue": "orders", "vhost": None, "limit": 10, "message_id": None, "routing_key": None, "headers": ()}


def test_the_replay_log_has_windows_of_less_than_a_second_and_a_stream_has_none():
    options = OPTIONS | {"since": SINCE, "until": SINCE + timedelta(milliseconds=300), "reasons": ()}

    query = ReplayQuery.from_json(export_request(options | {"consumed": True}, print).query)

    assert query.until_ms - query.since_ms == 300
    with pytest.raises(click.UsageError, match="the earlier one"):
        export_request(options | {"consumed": False}, print)
