"""Rows K of what has to end: a stop that hangs, a forget whose record is about to end, growth past a hostile name."""

from collections.abc import Iterator

import pytest

from rmqcluster.base.config.load import load
from rmqcluster.client.ledger import Ledger
from rmqcluster.cluster.core.actions import StartOperation
from rmqcluster.cluster.core.operations import OperationKind
from rmqcluster.cluster.rules.leaving import STOPPING_SECONDS
from rmqcluster.cluster.store.redis_store import RedisStore
from tests.support.clusters.cluster import Cluster
from tests.support.clusters.scene import (
    broker_pid,
    events,
    goes_on,
    last_event,
    listed,
    operation,
    queues,
    under_load,
    whole,
)
from tests.support.common import wait_until

pytestmark = pytest.mark.mnesia
HOSTILE = "k15\0$(id) '.*["
GROWTH_SECONDS = 120


@pytest.fixture(autouse=True)
def load_of_messages(formed: Cluster) -> Iterator[Ledger]:
    with under_load(formed) as ledger:
        yield ledger


def test_k13_a_broker_that_never_ends_its_stop_is_killed(formed: Cluster, load_of_messages: Ledger) -> None:
    """It was told to stop by its own tool and hangs in it: after a minute it is started again, with its data."""
    hung = formed.broker_pid(2)
    formed.ctl(2, "shutdown", "--no-wait")
    wait_until(lambda: formed.row(2).get("state") == "stopping", 15, "its supervisor hears that it stops")
    formed.pause_process(hung)
    wait_until(lambda: broker_pid(formed, 2) not in (hung, None), STOPPING_SECONDS + 30, "another broker runs")
    formed.await_members()
    goes_on(load_of_messages)


@pytest.mark.proves("S5")
def test_k14_a_forget_that_could_outlive_its_record_is_not_begun(formed: Cluster) -> None:
    """A command that is given up goes on in the broker, and another operation may begin at the deadline."""
    formed.kill(3)
    gone = formed.name(3)
    wait_until(lambda: gone not in formed.redis_dump()["members"], 60, "it is missed")
    before = last_event(formed)
    store = RedisStore(load(formed.environment(1), None, role="client"), node="test", instance="test")
    asked = StartOperation(OperationKind.FORGET, gone, 60.0, "test", id="short")
    wait_until(lambda: store.apply(asked), 60, "nobody else is busy")
    store.close()
    wait_until(lambda: (operation(formed) or {}).get("id") != "short", 70, "it ends")
    told = [one["text"] for one in events(formed, before) if one["operation"] == "short" and one["kind"] == "failed"]
    assert "forget_cluster_node" in told[-1]
    assert "was not started: it may take 100 s" in told[-1]
    assert gone in listed(formed, 1)


def test_k15_a_hostile_name_stops_no_growth(formed: Cluster) -> None:
    """Clients choose what queues are called: a wiped member gets its replicas back, of that queue as well."""
    with formed.channel(1) as channel:
        channel.queue_declare(HOSTILE, durable=True, arguments={"x-queue-type": "quorum"})
    wait_until(lambda: whole(formed, 1), GROWTH_SECONDS, "the queue has its replicas")
    formed.kill(3)
    formed.wipe_disk(3)
    formed.start(3)
    formed.await_members()
    wait_until(lambda: whole(formed, 1), GROWTH_SECONDS, "every queue has its replicas again")
    assert HOSTILE in queues(formed, 1)
    with formed.channel(1) as channel:
        channel.queue_delete(HOSTILE)
