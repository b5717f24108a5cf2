"""Cold starts: in any order, with delays and losses, there is exactly one cluster in the end."""

import random
import time
from collections.abc import Callable

import pytest

from tests.support.clusters.cluster import Cluster
from tests.support.common import PATIENCE_SECONDS, rabbitmq_of, release_first, wait_until


@pytest.mark.proves("S1", "L1")
@pytest.mark.parametrize("seed", release_first(range(4)))
def test_a1_cold_start_race(cluster: Cluster, seed: int) -> None:
    """Three blank nodes and Redis start in a random order with random delays: exactly one cluster."""
    chooser = random.Random(seed)
    starts: list[Callable[[], None]] = [
        cluster.redis_start,
        *(lambda number=number: cluster.start(number) for number in cluster.numbers),
    ]
    chooser.shuffle(starts)
    for start in starts:
        start()
        time.sleep(chooser.choice((0, 0, 0.05, 0.2, 0.7)))  # the schedule under test, not a wait for something
    cluster.await_members(provisioned=False)
    cluster.assert_one()


@pytest.mark.proves("S10")
def test_a5_a_blank_node_gives_up_on_redis_with_the_reason(make_cluster: Callable[..., Cluster]) -> None:
    """The wait of a blank node for Redis is bounded: exit 69, with the address that did not answer."""
    cluster = make_cluster(1, {"RMQCLUSTER_REDIS_WAIT_SECONDS": "2"})
    cluster.start(1)
    assert cluster.exit_code(1, seconds=PATIENCE_SECONDS) == 69
    assert cluster.logged(1, "Redis did not answer for 2 s")


@pytest.mark.slow
def test_a_cluster_of_one(make_cluster: Callable[..., Cluster]) -> None:
    """One node is a whole cluster where one is expected."""
    cluster = make_cluster(1)
    cluster.form()
    cluster.assert_one()


@pytest.mark.slow
def test_the_setting_chooses_rabbitmq_and_its_erlang(make_cluster: Callable[..., Cluster]) -> None:
    """PATH has another series, whose Erlang is too new for this one."""
    cluster = make_cluster(1, {"RMQCLUSTER_RABBITMQ_DIR": str(rabbitmq_of("3.13").directory.parent)}, series="4.2")
    cluster.form()
    overview = cluster.api(1, "/api/overview")[1]
    assert overview["rabbitmq_version"].startswith("3.13.")
    assert overview["erlang_version"].startswith("26.")


@pytest.mark.slow
def test_joining_by_rabbitmqctl(make_cluster: Callable[..., Cluster]) -> None:
    """RMQCLUSTER_JOIN=rabbitmqctl forms the same cluster by stop_app, join_cluster, start_app."""
    cluster = make_cluster(3, {"RMQCLUSTER_JOIN": "rabbitmqctl"})
    cluster.form()
    cluster.assert_one()


@pytest.mark.slow
def test_a11_the_founder_dies_while_founding(cluster: Cluster) -> None:
    """The founder is killed when others may join it, and returns: the others take over, one cluster in the end."""
    cluster.redis_start()
    cluster.start()
    founder = wait_until(lambda: _founder(cluster), PATIENCE_SECONDS, "somebody claims the founding")
    wait_until(lambda: cluster.redis_dump()["master"] == cluster.name(founder), PATIENCE_SECONDS, "it offers itself")
    cluster.kill(founder)
    cluster.await_members(*(n for n in cluster.numbers if n != founder))
    cluster.start(founder)
    cluster.await_members()
    cluster.assert_one()


@pytest.mark.proves("S1")
@pytest.mark.slow
def test_a11_the_founder_hangs_while_founding_and_wakes_later(cluster: Cluster) -> None:
    """A founder that is paused beyond its claim founds nothing on waking: one cluster in the end."""
    cluster.redis_start()
    cluster.start()
    founder = wait_until(lambda: _founder(cluster), PATIENCE_SECONDS, "somebody claims the founding")
    cluster.pause(founder)
    try:
        cluster.await_members(*(n for n in cluster.numbers if n != founder))
    finally:
        cluster.resume(founder)
    cluster.await_members()
    cluster.assert_one()


@pytest.mark.slow
def test_the_master_dies_while_another_joins(cluster: Cluster) -> None:
    """Two members, the third joins through the master, which is killed meanwhile and returns: three members."""
    cluster.redis_start()
    cluster.start(1, 2)
    cluster.await_members(1, 2)
    master = next(n for n in (1, 2) if cluster.name(n) == cluster.redis_dump()["master"])
    cluster.start(3)
    wait_until(lambda: cluster.has_broker(3), PATIENCE_SECONDS, "the third node boots to join")
    cluster.kill(master)
    cluster.start(master)
    cluster.await_members()
    cluster.assert_one()


def _founder(cluster: Cluster) -> int | None:
    """Who has written the intent to found on its disk."""
    for number in cluster.numbers:
        marker = cluster.marker(number)
        if marker is not None and marker["stage"] == "founding":
            return number
    return None
