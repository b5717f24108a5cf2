"""Row K8: Redis is restored from an older copy, in which an operation stands that is over."""

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager

import pytest
import redis

from rmqcluster.base.config.load import load as load_settings
from rmqcluster.client.ledger import Ledger
from rmqcluster.cluster.core.actions import StartOperation
from rmqcluster.cluster.core.operations import FORGET_SECONDS, OperationKind
from rmqcluster.cluster.store.redis_store import RedisStore
from tests.support.clusters.cluster import Cluster
from tests.support.clusters.scene import (
    SERVE_SECONDS,
    epoch,
    goes_on,
    identity,
    listed,
    operation,
    registered,
    under_load,
    words,
)
from tests.support.common import PATIENCE_SECONDS, never, wait_until

AGAIN_SECONDS = 25.0  # a monitor that believed the copy would have begun within one heartbeat
Restore = Callable[[], None]


@pytest.fixture(autouse=True)
def load(formed: Cluster) -> Iterator[Ledger]:
    """Every test begins with three members, and ends as the very same cluster with every confirmed message."""
    formed.heal()
    before = identity(formed)
    with under_load(formed) as ledger:
        yield ledger
    formed.assert_one()
    assert identity(formed) == before


@contextmanager
def keys_put_back(cluster: Cluster) -> Iterator[Restore]:
    """All keys as they are now, with the time that each has left; Redis goes on running."""
    with redis.Redis(port=cluster.demo.redis.port, password=cluster.secret("redis"), socket_timeout=5) as client:
        kept = [(key, max(0, client.pttl(key)), client.dump(key)) for key in client.scan_iter()]

        def restore() -> None:
            with client.pipeline(transaction=True) as at_once:
                at_once.flushall()
                for key, left_ms, value in kept:
                    if value is not None:
                        at_once.restore(key, left_ms, value)
                at_once.execute()

        yield restore


@contextmanager
def file_put_back(cluster: Cluster) -> Iterator[Restore]:
    """The file that Redis saves, as it is now; Redis is down while it is put in place."""
    file = cluster.demo.directory / "redis" / "dump.rdb"
    with cluster.redis() as client:
        client.save()
    kept = file.read_bytes()
    file.unlink()

    def restore() -> None:
        cluster.redis_kill()
        file.write_bytes(kept)
        cluster.redis_start()
        file.unlink()

    yield restore


@contextmanager
def asked_to_forget(cluster: Cluster, number: int) -> Iterator[None]:
    """For the moment in which a copy is made `forget` of this member stands in Redis, and nobody has begun it."""
    asked = StartOperation(OperationKind.FORGET, cluster.name(number), FORGET_SECONDS, "operator", consent=True)
    store = RedisStore(load_settings(cluster.environment(1), None, role="client"), node="test", instance="test")
    assert store.apply(asked)
    store.close()
    yield
    with cluster.redis() as client:
        client.delete("rabbitmq:cluster:operation")


@pytest.mark.proves("S12", "S13")
@pytest.mark.parametrize("copied", [keys_put_back, file_put_back])
def test_k8_redis_is_restored_from_an_older_copy(
    formed: Cluster, load: Ledger, copied: Callable[[Cluster], AbstractContextManager[Restore]]
) -> None:
    """It asks to forget 3, which has served since and is down now: nobody does, `status` says why, and it settles."""
    wait_until(lambda: operation(formed) is None, PATIENCE_SECONDS, "nothing is under way")
    with ExitStack() as kept:
        with asked_to_forget(formed, 3):
            restore = kept.enter_context(copied(formed))
        goes_on(load)
        formed.kill(3)
        wait_until(lambda: formed.name(3) not in registered(formed), SERVE_SECONDS, "its loss is seen")
        brokers, highest = [formed.broker_pid(n) for n in (1, 2)], epoch(formed)
        restore()
    never(lambda: formed.name(3) not in listed(formed, 1), AGAIN_SECONDS, "it was forgotten")
    said = formed.cli(2, "status")
    assert "Redis WENT BACK" in said.stdout, words(said)
    assert epoch(formed) > highest
    goes_on(load)
    formed.start(3)
    formed.await_members()
    assert [formed.broker_pid(n) for n in (1, 2)] == brokers
