"""How long each kind of connection waits for a silent PostgreSQL."""

from contextlib import nullcontext, suppress
from unittest.mock import Mock

import pytest
from psycopg.conninfo import conninfo_to_dict

from rmqcluster.tasks import DatabaseUnavailable, pooling
from rmqcluster.tasks.pooling import PoolState
from rmqcluster.tasks.storage.database import full_address
from rmqcluster.tasks.storage.steps import Statement


@pytest.mark.parametrize(("hosts", "connect_seconds"), [("pg", 15), ("pg1,pg2", 5)])
def test_an_applications_connection_outlasts_a_cut(hosts, connect_seconds):
    """TCP's back-off makes a cut of 8 s last 14 s. Trying another host is harmless, so that happens sooner."""
    parameters = conninfo_to_dict(full_address(f"postgresql://app@{hosts}/tasks", "test"))
    idle, interval, count = (int(parameters[f"keepalives_{name}"]) for name in ("idle", "interval", "count"))
    assert (int(parameters["tcp_user_timeout"]), idle + interval * count) == (15_000, 15)
    assert int(parameters["connect_timeout"]) == connect_seconds


def test_an_applications_transaction_outlasts_a_stall():
    bracket = PoolState(1).bracket(object(), [Statement("select 1")])
    assert "idle_in_transaction_session_timeout = '15s'" in bracket.begin


@pytest.mark.parametrize(
    ("attempted_at", "failed_at", "is_raised"),
    [(99.99, 100.01, False), (90.0, 99.0, False), (100.0, 100.01, True), (90.0, 105.0, True)],
    ids=["refused as the outage ended", "failed before the call", "made for the call", "silent during the call"],
)
def test_a_call_fails_only_on_an_attempt_that_tells_of_its_own_time(monkeypatch, attempted_at, failed_at, is_raised):
    clock = Mock(return_value=attempted_at)
    monkeypatch.setattr(pooling, "time", Mock(monotonic=clock))
    state = PoolState(1)
    with suppress(DatabaseUnavailable), state.attempt():
        clock.return_value = failed_at
        raise DatabaseUnavailable("refused")
    clock.return_value = max(failed_at, 100.0)
    with pytest.raises(DatabaseUnavailable, match="refused") if is_raised else nullcontext():
        assert state.slice_seconds(began_at=100.0) > 0
