"""A new cluster of five members keeps its messages when two disks are lost."""

import pytest

from tests.support.clusters.cluster import drain
from tests.support.common import PATIENCE_SECONDS, wait_until

pytestmark = [pytest.mark.release, pytest.mark.timeout(900)]

BODIES = [b"%d" % number for number in range(20)]
QUORUM = {"x-queue-type": "quorum"}


def test_queues_grow_to_five_replicas_and_survive_two_lost_members(make_cluster) -> None:
    cluster = make_cluster(5)
    cluster.redis_start()
    cluster.start(1, 2, 3)
    cluster.await_members(1, 2, 3)

    def declare(name: str, arguments: dict[str, object]) -> None:
        with cluster.channel(1) as channel:
            channel.queue_declare(name, durable=True, arguments=arguments)
            for body in BODIES:
                channel.basic_publish("", name, body)

    def replica_count(name: str) -> int:
        return len(cluster.api(1, f"/api/queues/%2Ffog/{name}?disable_stats=true")[1].get("members", ()))

    declare("earlier", QUORUM)
    declare("sized", QUORUM | {"x-quorum-initial-group-size": 3})
    cluster.start(4, 5)
    cluster.await_members(*cluster.numbers)
    declare("later", QUORUM)
    wait_until(lambda: replica_count("earlier") == replica_count("later") == 5, PATIENCE_SECONDS, "both have five")
    wait_until(lambda: (cluster.status(1) or {}).get("verdict") == "healthy", PATIENCE_SECONDS, "it is healthy")
    assert replica_count("sized") == 3

    def has_living_leader(name: str) -> bool:
        leader = cluster.api(5, f"/api/queues/%2Ffog/{name}?disable_stats=true")[1].get("leader")
        return leader in map(cluster.name, (3, 4, 5))

    cluster.kill(1, 2)
    # During an election, RabbitMQ answers basic.get by closing the connection.
    wait_until(lambda: all(map(has_living_leader, ("earlier", "later"))), PATIENCE_SECONDS, "both have a leader")
    with cluster.channel(5) as channel:
        for name in ("earlier", "later"):
            assert drain(channel, name) == BODIES
