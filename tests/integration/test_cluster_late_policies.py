"""A policy that arrives after an untyped queue does to it what it would do to a classic queue."""

import pytest
from pika.exceptions import NackError

from rmqcluster.broker.http import api_path
from tests.support.clusters.cluster import await_ready, drain, get_message
from tests.support.clusters.quorum_site import VHOST
from tests.support.common import PATIENCE_SECONDS, wait_until

QUORUM = {"x-queue-type": "quorum"}
REFUSING = {"x-overflow": "reject-publish"}
DEAD_LETTERS = {"dead-letter-exchange": "", "dead-letter-routing-key": "dead"}
BODIES = [b"oldest", b"older", b"newer", b"newest"]


def is_accepted(channel, queue):
    try:
        channel.basic_publish("", queue, b"")
    except NackError:
        return False
    return True


@pytest.mark.parametrize("change", [{"overflow": "drop-head"}, {"max-length": 12}], ids=str)
def test_a_publisher_that_was_refused_is_let_in_by_the_next_policy(adapting_site, change):
    channel, refusing = adapting_site.channel(1), {"max-length": 10, "overflow": "reject-publish"}
    channel.queue_declare("full", durable=True)
    adapting_site.set_policy("limit", "^full", refusing)
    wait_until(lambda: not is_accepted(channel, "full"), PATIENCE_SECONDS, "the queue is full")
    for _ in range(channel.queue_declare("full", passive=True).method.message_count - 11):
        channel.basic_get("full", auto_ack=True)

    adapting_site.set_policy("limit", "^full", refusing | change)
    wait_until(lambda: is_accepted(channel, "full"), PATIENCE_SECONDS, "the same channel may publish again")


def test_a_later_policy_does_not_override_the_overflow_that_a_client_has_chosen(site):
    site.channel().queue_declare("ring", durable=True, arguments={"x-overflow": "drop-head"})
    site.set_policy("limit", "^ring", {"max-length": 2, "overflow": "reject-publish"})
    site.await_settings({"ring": {"max-length": 2}})


def test_a_later_policy_that_quorum_queues_ignore_reaches_those_that_named_no_type(site):
    channel = site.channel(1)
    for name, arguments in {"dead": {}, "jobs.a(b": {}, "jobs.named": QUORUM, "full": {}, "kept": REFUSING}.items():
        channel.queue_declare(name, durable=True, arguments=arguments)
    site.set_policy("lazy", "^jobs", DEAD_LETTERS | {"queue-mode": "lazy"})
    site.set_policy("full", "^full", {"max-length": 2, "overflow": "reject-publish-dlx"})
    site.set_policy("kept", "^kept", {"max-length": 2, "overflow": "drop-head"})
    site.await_settings(
        {
            "jobs.a(b": DEAD_LETTERS,
            "jobs.named": {},
            "full": {"max-length": 2, "overflow": "reject-publish"},
            "kept": {"max-length": 2},
        }
    )

    def dead_letter():
        channel.basic_publish("", "jobs.a(b", b"rejected")
        channel.basic_reject(get_message(channel, "jobs.a(b")[0].delivery_tag, requeue=False)
        return drain(channel, "dead")

    wait_until(dead_letter, PATIENCE_SECONDS, "a rejected message is dead-lettered")

    for name in ("full", "kept"):
        site.api.send("DELETE", api_path("policies", VHOST, name))
    site.set_policy("lazy", "^jobs", {"max-length": 5}, "classic_queues")
    site.await_settings({"jobs.a(b": {"max-length": 5}, "jobs.named": {}, "full": {}, "kept": {}})
    site.set_policy("own", "^jobs", {"max-length": 7}, "quorum_queues", priority=-5)
    wait_until(lambda: site.policies().keys() == {"lazy", "own"}, PATIENCE_SECONDS, "no derived policy is left")


@pytest.mark.parametrize(
    ("arguments", "overflow"), [({}, "reject-publish-dlx"), (REFUSING, "drop-head")], ids=["refusal", "argument"]
)
def test_a_later_policy_at_no_moment_drops_what_a_classic_queue_would_keep(adapting_site, arguments, overflow):
    site, channel, names = adapting_site, adapting_site.channel(), ("one", "other")
    for name in names:
        channel.queue_declare(name, durable=True, arguments=arguments)
        for body in BODIES:
            channel.basic_publish("", name, body)

    site.set_policy("late", "^o", {"max-length": 2, "overflow": overflow})
    wait_until(lambda: not any(is_accepted(channel, name) for name in names), PATIENCE_SECONDS, "both are full")
    for name in names:
        assert drain(channel, name)[: len(BODIES)] == BODIES


def test_the_dead_letters_of_a_new_limit_do_not_meet_a_limit_that_the_same_change_lifts(adapting_site):
    site, channel = adapting_site, adapting_site.channel()
    sources = [f"{letter}.source" for letter in "acxz"]  # RabbitMQ may come to them before `dead`, or after it.
    for name in ("dead", *sources):
        channel.queue_declare(name, durable=True)
    site.set_policy("limit", "^dead", {"max-length": 1})
    for name in sources:
        for body in BODIES:
            channel.basic_publish("", name, body)

    site.set_policy("limit", "source$", DEAD_LETTERS | {"max-length": 1})
    await_ready(channel, "dead", len(sources) * (len(BODIES) - 1))
