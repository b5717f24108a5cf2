"""Finished tasks and dead letters are deleted only when two clocks agree that they are old."""
# ruff: noqa: F811 - fixtures

from datetime import UTC, datetime, timedelta

import psycopg
import pytest

from rmqcluster.tasks.scheduling.housekeeping import Upkeep
from tests.support.application_rig import filled, finish, server, tasks  # noqa: F401


@pytest.mark.parametrize(("days_ahead", "left"), [(0, 0), (2, 1)])
def test_rows_stay_if_only_the_clock_of_the_database_finds_them_old(tasks, filled, days_ahead, left):
    finish(filled, [tasks.submit("hello")], "failed")
    filled.query("update task set finished_at = now() - interval '31 days'")
    filled.query(
        "insert into dead_letter (at, exchange, routing_key, reason, body)"
        " values (now() - interval '31 days', 'orders', '', 'rejected', '')"
    )

    with psycopg.connect(filled.url, autocommit=True) as connection:
        Upkeep(connection, 30)._remove_old(datetime.now(UTC) - timedelta(days=days_ahead))

    assert [len(tasks.rows(query)) for query in ("select from task", "select from dead_letter")] == [left, left]
