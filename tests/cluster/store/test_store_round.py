"""At rest, one reading of Redis serves both the heartbeat and the next tick."""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from rmqcluster.cluster.core.actions import TakeLease
from rmqcluster.cluster.core.records import Heartbeat
from rmqcluster.supervisor.agent.store_worker import StoreWorker
from tests.cluster.store.store_bench import POLICY, Member, announcement

pytestmark = pytest.mark.redis
HEARTBEAT = Heartbeat(announcement("rabbit@a", "i", generation=3), registered=True, keep_lease=True, keep_claim=False)


def timeless(view):
    return replace(view, heartbeats=set(view.heartbeats), roll_call_seconds=0, next_expiry_seconds=0, at=0)


@pytest.fixture
def store(real_bench):
    return real_bench.store("rabbit@a", "i")


@pytest.fixture
def worker(store):
    made = StoreWorker(store, POLICY, SimpleNamespace(monotonic=lambda: 100.0), "i")
    made.settled = True
    made.announce(HEARTBEAT)
    return made


def test_a_round_at_rest_is_one_read_and_one_write(real_bench, store, worker):
    Member(real_bench, "b").write_heartbeat(registered=True)
    real_bench.raw.set(real_bench.keys.paused, "not\nsigned")
    real_bench.raw.config_resetstat()
    worker.step()

    assert real_bench.raw.info("commandstats")["cmdstat_evalsha"]["calls"] == 2
    assert timeless(worker.reading().view) == timeless(store.snapshot())
    assert any("paused" in warning for warning in worker.reading().view.warnings)


def test_the_reading_after_an_action_shows_it(real_bench, store, worker):
    store.write_heartbeat(HEARTBEAT)
    worker.submit(TakeLease(0))
    worker.step()

    assert worker.reading().view.lease.node == "rabbit@a"


def test_a_refused_heartbeat_is_followed_by_a_reading(real_bench, worker):
    Member(real_bench, "a", "twin").write_heartbeat()
    worker.step()

    assert worker.reading().view.owner.instance == "twin"
