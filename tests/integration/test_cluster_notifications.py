"""What a receiver hears of a real cluster, with the real delays."""

import json

import pytest

from rmqcluster.supervisor.notify.conditions import LOOK_SECONDS
from rmqcluster.supervisor.notify.outbox import DELIVERED, HANDOVER_SECONDS, TURN_SECONDS
from rmqcluster.supervisor.run.notifier import HEARTBEAT_SECONDS
from tests.support.common import never, wait_until
from tests.support.receivers import TOKEN, Webhook


def lease_holder(cluster):
    with cluster.redis() as redis:
        wait_until(lambda: redis.exists("rabbitmq:monitor:lease"), 30, "a lease")
        node = json.loads(redis.get("rabbitmq:monitor:lease"))["node"]
    return next(number for number in cluster.numbers if cluster.name(number) == node)


@pytest.mark.slow
@pytest.mark.timeout(900)
def test_each_verdict_is_told_once_whatever_fails_and_the_heartbeat_stops_without_a_majority(cluster):
    expected = []

    def await_news(condition):
        expected.append(condition)
        wait_until(lambda: len(hook.conditions()) >= len(expected), 180, f"the notification {condition}")
        assert hook.conditions() == expected

    def has_other_news():
        return hook.conditions() != expected

    with Webhook() as hook:
        file = str(cluster.write_secret("url", hook.url))
        urls = {"RMQCLUSTER_NOTIFY_URL_FILE": file, "RMQCLUSTER_HEARTBEAT_URL_FILE": file}
        cluster.demo.settings.update(urls)
        cluster.form()
        wait_until(lambda: all(cluster.status(n)["verdict"] == "healthy" for n in cluster.numbers), 90, "health")
        # Until a member has seen that, it takes trouble for a part of its start.
        never(has_other_news, 2 * LOOK_SECONDS, "a normal start is notified")
        wait_until(lambda: hook.calls, 30, "the first heartbeat")
        cluster.ask(1, "notify", "--test")
        assert [post["event"] for post in hook.posts] == ["test"]

        holder = lease_holder(cluster)
        cluster.kill(holder)
        await_news("degraded")
        assert cluster.name(holder) in hook.posts[-1]["text"]

        wait_until(lambda: cluster.history(DELIVERED), 30, "the receipt")
        never(has_other_news, 2 * LOOK_SECONDS, "a member repeats the notification despite its receipt")
        with cluster.redis() as redis:
            redis.flushall()
        never(has_other_news, HANDOVER_SECONDS + TURN_SECONDS + LOOK_SECONDS, "a flush repeats the notification")

        cluster.redis_kill()
        calls = len(hook.calls)
        await_news("coordination_lost")
        wait_until(lambda: len(hook.calls) > calls, HEARTBEAT_SECONDS, "a heartbeat without Redis")

        cluster.redis_start()
        cluster.start(holder)
        await_news("healthy")
        assert "sent the notification: COORDINATION LOST" in cluster.ask(1, "notify")
        assert TOKEN not in cluster.process_text()

        survivor = lease_holder(cluster)
        cluster.kill(*(number for number in cluster.numbers if number != survivor))
        await_news("unavailable")
        calls = len(hook.calls)
        never(lambda: len(hook.calls) > calls, HEARTBEAT_SECONDS + LOOK_SECONDS, "a heartbeat without a majority")
        assert (len(hook.calls), hook.conditions()) == (calls, expected)
        logs = "\n".join(line for number in cluster.numbers for line in cluster.log(number, 10_000))
        assert TOKEN not in logs
        assert "rmqcluster bug" not in logs


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_a_defined_queue_that_is_deleted_is_named_in_the_history_and_notified(make_cluster):
    def notifications():
        return [post["text"] for post in hook.posts if post["event"] == "queue_deleted"]

    cluster = make_cluster(1)
    with Webhook() as hook:
        cluster.demo.settings["RMQCLUSTER_NOTIFY_URL_FILE"] = str(cluster.write_secret("url", hook.url))
        cluster.form()
        with cluster.channel(1) as channel:
            channel.queue_delete("tasks.normal")

        [text] = wait_until(notifications, 300, "the notification")

    assert "/fog tasks.normal" in text
    assert "without its messages: /fog tasks.normal" in " ".join(cluster.ask(1, "history").split())
