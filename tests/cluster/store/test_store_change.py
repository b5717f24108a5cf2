"""The note that names a running change."""

import time

import pytest

from rmqcluster.cluster.core.model import ChangeNote
from rmqcluster.cluster.store.redis_store import RedisStore
from tests.cluster.store.store_bench import settings_for

pytestmark = pytest.mark.redis


@pytest.fixture
def store(server):
    server.admin().flushall()
    made = RedisStore(settings_for(server.port), node="rabbit@elsewhere", instance="cli")
    yield made
    made.close()


def test_it_is_renewed_ended_and_expires(store):
    store.note_change("step 1", 60, "rabbit@b")
    assert store.snapshot().change == ChangeNote("step 1", "rabbit@b")
    store.note_change("step 2", 60)
    assert store.snapshot().change == ChangeNote("step 2")
    store.end_change()
    store.end_change()
    assert store.snapshot().change is None
    store.note_change("step 3", 0.2)

    time.sleep(0.25)
    assert store.snapshot().change is None


def test_an_edited_note_is_ignored_and_can_be_replaced(store, server):
    store.note_change("step 1", 60)
    raw = server.admin()
    (key,) = raw.keys("*:cluster:change")
    raw.append(key, " ")
    assert store.snapshot().change is None
    store.note_change("step 2", 60)

    assert store.snapshot().change == ChangeNote("step 2")
