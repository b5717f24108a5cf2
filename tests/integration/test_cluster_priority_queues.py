"""A quorum queue whose declaration names no type delivers its messages in the order that a classic queue would."""

import pytest
from pika import BasicProperties
from pika.exceptions import ChannelClosedByBroker

from tests.support.clusters.cluster import await_ready
from tests.support.clusters.quorum_site import VHOST

PRIORITIES = [None, 0, 2, 255, 5, None, 1, 3, 9, 0, 4, 30, 2]
CLASSIC = {"x-queue-type": "classic"}


def publish_all(channel, exchange, key):
    for number, priority in enumerate(PRIORITIES):
        channel.basic_publish(exchange, key, b"%d" % number, BasicProperties(priority=priority, delivery_mode=2))


def received(channel, queue):
    await_ready(channel, queue, len(PRIORITIES))
    messages = [channel.basic_get(queue, auto_ack=True) for _ in PRIORITIES]
    return [(int(body), properties.priority) for _, properties, body in messages]


def in_order(maximum):
    return sorted(enumerate(PRIORITIES), key=lambda message: -min(message[1] or 0, maximum))


@pytest.mark.parametrize("maximum", [None, 0, 3, 27])
def test_messages_arrive_as_from_a_classic_queue_through_any_member(adapting_site, maximum):
    channel, publisher = adapting_site.channel(), adapting_site.channel(1)
    arguments = {} if maximum is None else {"x-max-priority": maximum}
    for name, kind in {"ours": {}, "classic": CLASSIC}.items():
        channel.queue_declare(name, durable=True, arguments=arguments | kind)
        publisher.queue_declare(name, durable=True, arguments=arguments)
        publish_all(publisher, "", name)

    assert adapting_site.types() == {"ours": "quorum", "classic": "classic"}
    assert received(adapting_site.channel(2), "ours") == received(channel, "classic")


def test_priorities_count_behind_exchanges_and_after_a_delay(adapting_site):
    channel = adapting_site.channel()
    channel.queue_declare("jobs", durable=True, arguments={"x-max-priority": 3})
    channel.exchange_declare("inner", "topic")
    channel.exchange_declare("outer", "direct", arguments={"alternate-exchange": "spare"})
    channel.exchange_declare("spare", "fanout")
    channel.exchange_bind("inner", "spare")
    channel.exchange_bind("spare", "inner", "#")
    channel.queue_bind("jobs", "inner", "job.*")
    route = {"x-dead-letter-exchange": "outer", "x-dead-letter-routing-key": "job.late"}
    channel.queue_declare("delay", durable=True, arguments=route | {"x-message-ttl": 100})

    for exchange, key in [("outer", "job.now"), ("", "delay")]:
        publish_all(channel, exchange, key)
        assert received(channel, "jobs") == in_order(3)


def test_queues_that_name_a_type_keep_their_order_beside_an_untyped_one(adapting_site):
    channel = adapting_site.channel()
    queues = {"untyped": {}, "quorum": {"x-queue-type": "quorum"}, "classic": CLASSIC | {"x-max-priority": 3}}
    for name, arguments in queues.items():
        channel.queue_declare(name, durable=True, arguments=arguments)
        channel.queue_bind(name, "amq.fanout")
    publish_all(channel, "amq.fanout", "")

    assert received(channel, "classic") == in_order(3)
    as_rabbitmq_alone = sorted(enumerate(PRIORITIES), key=lambda one: -min(4 if one[1] is None else one[1], 31))
    assert received(channel, "quorum") == as_rabbitmq_alone


def test_dead_letters_keep_their_priorities_in_a_classic_queue(adapting_site):
    channel = adapting_site.channel()
    channel.queue_declare("dead", durable=True, arguments={"x-max-priority": 40})
    route = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead", "x-message-ttl": 0}
    channel.queue_declare("jobs", durable=True, arguments=route | {"x-max-priority": 3})
    publish_all(channel, "", "jobs")

    assert [priority or 0 for _, priority in received(channel, "dead")] == [one or 0 for _, one in in_order(40)]


def test_a_full_queue_without_priorities_drops_its_oldest_messages(adapting_site):
    channel = adapting_site.channel()
    channel.queue_declare("ring", durable=True, arguments={"x-max-length": len(PRIORITIES)})
    for _ in range(3):
        channel.basic_publish("", "ring", b"-1")
    publish_all(channel, "", "ring")

    assert received(channel, "ring") == in_order(0)


@pytest.mark.parametrize(("first", "second"), [(5, 6), (5, None), (None, 5)])
def test_a_declaration_with_another_maximum_is_refused(adapting_site, first, second):
    def declare(turn, maximum):
        arguments = {"x-max-priority": maximum} if maximum else {}
        adapting_site.channel(turn).queue_declare("jobs", durable=True, arguments=arguments)

    declare(0, first)
    with pytest.raises(ChannelClosedByBroker, match=r"406.*inequivalent arg 'x-max-priority'"):
        declare(1, second)


@pytest.mark.slow
def test_priorities_outlast_a_conversion_a_change_of_arguments_and_a_restore(adapting_site, tmp_path):
    site, arguments = adapting_site, {"x-max-priority": 3}
    with site.connection() as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        channel.queue_declare("jobs", durable=True, arguments=arguments | CLASSIC)
        publish_all(channel, "", "jobs")

    site.cluster.ask(1, "convert", "--all", "--vhost", VHOST, "--yes")
    site.cluster.ask(1, "convert", "jobs", "--vhost", VHOST, "--set", "x-max-length=100", "--yes")
    site.cluster.ask(1, "backup", str(tmp_path / "backup"), "--vhost", VHOST)
    channel, arguments = site.channel(1), arguments | {"x-max-length": 100}
    assert site.types() == {"jobs": "quorum"}
    assert received(channel, "jobs") == in_order(3)

    channel.queue_delete("jobs")
    site.cluster.ask(1, "restore", str(tmp_path / "backup"), "--vhost", VHOST, "--yes")
    channel.queue_declare("jobs", durable=True, arguments=arguments)
    assert received(channel, "jobs") == in_order(3)
    channel.queue_delete("jobs", if_empty=True)
