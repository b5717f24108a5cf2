"""`pause_minority` is for Mnesia alone: with Khepri it would only make a minority withhold its confirms."""

from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import suppress

import pytest
from pika.exceptions import StreamLostError

from tests.support.common import PATIENCE_SECONDS, wait_until

MODE = "application:get_env(rabbit, cluster_partition_handling, ignore)."


def modes(cluster):
    return {cluster.ctl(number, "eval", MODE).split()[-1] for number in cluster.numbers}


@pytest.mark.slow
def test_a_cluster_that_is_founded_on_khepri_does_not_pause(make_cluster):
    cluster = make_cluster(3, series="4.2")
    cluster.form()

    wait_until(lambda: modes(cluster) == {"ignore"}, PATIENCE_SECONDS, "no broker has pause_minority")


@pytest.mark.slow
def test_after_the_move_to_khepri_an_open_channel_confirms_in_a_minority(make_cluster):
    cluster = make_cluster(3, series="4.1")
    cluster.form()
    assert modes(cluster) == {"pause_minority"}
    brokers = cluster.broker_pids()

    with suppress(StreamLostError), ThreadPoolExecutor(1) as publisher, cluster.channel(1) as channel:
        queue = channel.queue_declare("", exclusive=True).method.queue
        channel.basic_publish("", queue, b"makes the channel remember the mode")

        cluster.ctl(1, "enable_feature_flag", "--opt-in", "khepri_db")
        wait_until(lambda: modes(cluster) == {"ignore"}, PATIENCE_SECONDS, "no broker has pause_minority")
        assert cluster.broker_pids() == brokers

        cluster.kill(2, 3)
        wait_until(lambda: "[]" in cluster.ctl(1, "eval", "nodes()."), PATIENCE_SECONDS, "the first member is alone")
        publish = publisher.submit(channel.basic_publish, "", queue, b"in a minority")
        wait([publish], PATIENCE_SECONDS)
        cluster.kill(1)  # ends a publish that would wait for ever

    assert publish.exception() is None
