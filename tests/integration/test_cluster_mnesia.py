"""What only happens with Mnesia, which clusters founded on RabbitMQ 4.1 or older use."""

from collections.abc import Callable

import pytest

from tests.support.clusters.cluster import Cluster, drain, publish_confirmed
from tests.support.common import PATIENCE_SECONDS, never, series_with_mnesia, wait_until

RESUMES = "rabbit_outside_app_process"  # in a minority that RabbitMQ paused: starts it again when the peers are back
STANDS_BY = f"is_pid(whereis({RESUMES})) andalso whereis(rabbit) =:= undefined."
TWO_CHECKS_SECONDS = 55.0  # in this time a paused broker is checked twice, and could be restarted


@pytest.mark.slow
def test_a_paused_broker_whose_start_failed_is_restarted(make_cluster: Callable[..., Cluster]) -> None:
    """Nothing in its VM would start RabbitMQ again, and its peers wait for its tables: it does not stay like that."""
    cluster = make_cluster(series=series_with_mnesia())
    cluster.form()
    broker = cluster.broker_pid(1)
    cluster.kill(2, 3)
    wait_until(
        lambda: "true" in cluster.ctl(1, "eval", STANDS_BY), PATIENCE_SECONDS, "it is stopped and waits for its peers"
    )
    cluster.ctl(1, "eval", f"exit(whereis({RESUMES}), kill).")
    cluster.start(2, 3)
    wait_until(lambda: cluster.logged(1, "stopped its application"), PATIENCE_SECONDS, "it is looked into")
    wait_until(
        lambda: cluster.has_broker(1) and cluster.broker_pid(1) != broker, PATIENCE_SECONDS, "a new broker boots"
    )
    cluster.await_members()


@pytest.fixture
def half_parted(make_cluster: Callable[..., Cluster]) -> Cluster:
    """A cluster with one message, whose members 1 and 2 have lost each other and paused."""
    cluster = make_cluster(series=series_with_mnesia())
    cluster.form()
    publish_confirmed(cluster, 3, [b"before"])
    peer = f"'{cluster.name(2)}'"
    cluster.ctl(1, "eval", f"erlang:set_cookie({peer}, wrong), erlang:disconnect_node({peer}).")
    wait_until(lambda: all("true" in cluster.ctl(n, "eval", STANDS_BY) for n in (1, 2)), PATIENCE_SECONDS, "both pause")
    return cluster


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_a_majority_serves_again_when_one_end_of_a_partial_partition_dies(half_parted: Cluster) -> None:
    """RabbitMQ would keep the other end paused until the dead member is back, which it cannot be without its disk."""
    cluster = half_parted
    brokers = cluster.broker_pids()
    never(lambda: cluster.broker_pids() != brokers, TWO_CHECKS_SECONDS, "a broker restarts into the partition")

    cluster.kill(2)
    wait_until(lambda: cluster.logged(1, "stays paused after a partial"), PATIENCE_SECONDS, "the other end restarts")
    wait_until(lambda: cluster.amqp_is_open(1), PATIENCE_SECONDS, "it serves")
    publish_confirmed(cluster, 1, [b"after"])

    cluster.wipe_disk(2)
    cluster.start(2)
    cluster.await_members()
    assert cluster.broker_pid(3) == brokers[3]
    with cluster.channel(2) as channel:
        assert set(drain(channel, "tasks.normal")) == {b"before", b"after"}


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_a_majority_serves_again_when_one_end_dies_and_the_third_member_restarts(half_parted: Cluster) -> None:
    """The third has outlived both ends, so it loads its tables and runs, although its only peer is paused."""
    cluster = half_parted
    cluster.kill(2, 3)
    cluster.start(3)

    wait_until(lambda: cluster.logged(1, "stays paused after a partial"), 3 * TWO_CHECKS_SECONDS, "the end restarts")
    wait_until(lambda: cluster.amqp_is_open(1), PATIENCE_SECONDS, "it serves")
    publish_confirmed(cluster, 1, [b"after"])
    with cluster.channel(3) as channel:
        assert set(drain(channel, "tasks.normal")) == {b"before", b"after"}


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_only_the_operator_gives_up_the_member_that_ran_last(half_parted: Cluster) -> None:
    cluster = half_parted
    brokers = [cluster.broker_pid(n) for n in (1, 2)]
    cluster.kill(3)
    cluster.ctl(1, "eval", f"erlang:set_cookie('{cluster.name(2)}', erlang:get_cookie()).")
    cluster.wipe_disk(3)
    cluster.start(3)
    never(lambda: [cluster.broker_pid(n) for n in (1, 2)] != brokers, TWO_CHECKS_SECONDS, "a broker restarts")

    cluster.ctl(1, "force_boot")  # each may have seen the other go, and then neither would load its tables
    for number in (1, 2):
        cluster.ctl(number, "stop")
    cluster.await_members()
    with cluster.channel(3) as channel:
        assert set(drain(channel, "tasks.normal")) == {b"before"}
