"""How long each kind of connection waits for a silent PostgreSQL."""

import pytest
from psycopg.conninfo import conninfo_to_dict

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
