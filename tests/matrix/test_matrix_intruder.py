"""Row K18: somebody with the password of Redis, but without the cookie, writes whatever he likes, repeatedly."""

import random
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest
from redis import RedisError

from tests.support.clusters.cluster import TTL_SECONDS, Cluster
from tests.support.clusters.scene import goes_on, identity, registered, under_load
from tests.support.common import wait_until

ROUND_SECONDS = 2.0
FAILOVER_SECONDS = 3 * TTL_SECONDS + 10
FORGED = (
    "",
    "garbage",
    "[" * 60000,
    '{"v":1,"node":"rabbit@x","instance":"x","epoch":999999999999}',
    '{"v":2,"node":"a@a","instance":"x","epoch":9,"until":99999999999,"cluster_id":"0","mac":"0"}',
)
NAMES = ("a@a", "rabbit@-", "x", "rabbit@10.0.0.1", "z@" + "z" * 300)


@contextmanager
def intruder(cluster: Cluster) -> Iterator[list[int]]:
    """Every two seconds each key under the prefix is forged, moved, replayed, made endless or of another type."""
    done, rounds = threading.Event(), [0]
    dice, old = random.Random(7), dict[str, str]()

    def spoil(client: Any, key: str) -> None:
        if client.type(key) == "string":
            old.setdefault(key, client.get(key) or "")
        attack = dice.randrange(5)
        if attack == 0:
            client.set(key, dice.choice(FORGED))
        elif attack == 1:
            client.delete(key)
            client.rpush(key, "x")
        elif attack == 2 and key in old:
            client.set(key, old[key])  # true once, and now without its end
        elif attack == 3 and old:
            client.set(key, dice.choice(list(old.values())))  # true elsewhere
        else:
            client.persist(key)

    def write() -> None:
        while not done.wait(ROUND_SECONDS):
            try:
                with cluster.redis() as client:
                    for key in sorted(client.scan_iter("rabbitmq:*")):
                        spoil(client, key)
                    client.delete("rabbitmq:events")
                    client.xadd("rabbitmq:events", {"kind": "x"}, id="18446744073709551615-18446744073709551615")
                    client.sadd("rabbitmq:cluster:members", *NAMES)
            except RedisError:  # a key that changed its type in the meantime: he goes on with the next round
                pass
            rounds[0] += 1

    thread = threading.Thread(target=write, daemon=True)
    thread.start()
    try:
        yield rounds
    finally:
        done.set()
        thread.join()


def named_master(cluster: Cluster, by: int) -> int | None:
    """The member that this one takes for the master; None while what Redis holds is nobody's name."""
    said = (cluster.status(by) or {}).get("master")
    return next((n for n in cluster.numbers if cluster.name(n) == said), None)


@pytest.mark.proves("S13")
def test_k18_an_intruder_in_redis(formed: Cluster) -> None:
    """No broker stops, no message is lost, a dead master is replaced although he goes on, and what he wrote goes."""
    before, disks = formed.broker_pids(), identity(formed)
    everybody = {formed.name(n) for n in formed.numbers}
    with under_load(formed) as load:
        with intruder(formed) as rounds:
            wait_until(lambda: rounds[0] >= 20, 30 * ROUND_SECONDS, "he wrote twenty times")
            goes_on(load)
            assert formed.broker_pids() == before
            lost = wait_until(lambda: named_master(formed, 1), FAILOVER_SECONDS, "a master is named")
            formed.kill(lost)
            other = lost % 3 + 1
            wait_until(lambda: named_master(formed, other) not in (None, lost), FAILOVER_SECONDS, "another master")
            goes_on(load)
        formed.start(lost)
        formed.await_members()
        wait_until(lambda: registered(formed) == everybody, FAILOVER_SECONDS, "only members are registered")
    formed.assert_one()
    assert identity(formed) == disks
