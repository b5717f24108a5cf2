"""On a real broker, the shipped queues keep their dead letters, and take only the results that are meant for them."""

import pika
import pytest

from tests.support.clusters.cluster import get_message
from tests.support.common import PATIENCE_SECONDS, wait_until


def test_a_results_copy_is_not_stored_without_a_subscriber(formed):
    formed.heal()
    copied = pika.BasicProperties(headers={"CC": ["results.copy.success.job"]})
    with (
        formed.channel(1, "worker1", formed.secret("worker")) as worker,
        pytest.raises(pika.exceptions.UnroutableError),
    ):
        worker.basic_publish("results.topic", "nowhere", b"result", copied, mandatory=True)


@pytest.mark.slow
def test_a_full_queue_of_results_refuses_and_keeps_its_oldest(formed):
    formed.heal()
    limit = '{"max-length": 2}'
    formed.ctl(1, "set_operator_policy", "-p", "/fog", "short", r"^results\.failed$", limit)
    path = "/api/queues/%2Ffog/results.failed"
    try:
        wait_until(
            lambda: "max-length" in (formed.api(1, path)[1].get("effective_policy_definition") or {}),
            PATIENCE_SECONDS,
            "the limit applies",
        )
        with formed.channel(2, "worker1", formed.secret("worker")) as worker, pytest.raises(pika.exceptions.NackError):  # noqa: PT012
            for number in range(50):
                worker.basic_publish("results.topic", "results.failed.job", str(number).encode())
        with formed.channel(3) as channel:
            assert channel.basic_get("results.failed", auto_ack=True)[2] == b"0"
            channel.queue_purge("results.failed")
    finally:
        formed.ctl(1, "clear_operator_policy", "-p", "/fog", "short")


@pytest.mark.slow
def test_a_dead_letter_waits_while_its_route_is_broken(formed):
    formed.heal()
    path = "/api/queues/%2Ffog/tasks.large.low"
    with formed.channel(1) as channel:
        channel.queue_unbind("dlq", "dlx", "#")
        try:
            channel.basic_publish("tasks.direct", "large.low", b"poison", mandatory=True)
            method, _, _ = wait_until(lambda: get_message(channel, "tasks.large.low"), PATIENCE_SECONDS, "the task")
            channel.basic_reject(method.delivery_tag, requeue=False)
            wait_until(lambda: formed.api(1, path)[1].get("messages_dlx") == 1, PATIENCE_SECONDS, "it is held")
        finally:
            channel.queue_bind("dlq", "dlx", "#")
            channel.queue_delete("tasks.large.low")  # RabbitMQ would try again only after minutes.
    wait_until(lambda: formed.api(1, path)[0] == 200, 2 * PATIENCE_SECONDS, "the queue is declared again")
