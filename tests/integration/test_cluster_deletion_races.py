"""Clients that declare and delete one untyped queue at the same time leave its name usable."""

import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest
from pika.exceptions import AMQPError, ChannelClosedByBroker

from tests.support.clusters.cluster import drain
from tests.support.clusters.quorum_site import VHOST

ARGUMENTS = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead", "x-max-priority": 5}
RACE_SECONDS = 15
DELETE_RECORD = f"""
    {{ok, Queue}} = rabbit_amqqueue:lookup(rabbit_misc:r(<<"{VHOST}">>, queue, <<"orphaned">>)),
    rabbit_amqqueue:internal_delete(Queue, <<"test">>).
"""
DELETE_REPLICAS = f"[ra:force_delete_server(quorum_queues, {{{VHOST}_orphaned, Node}}) || Node <- [node() | nodes()]]."


def assert_is_usable(site, name):
    for turn in range(3):
        channel = site.channel(turn)
        channel.queue_declare(name, durable=True, arguments=ARGUMENTS)
        channel.basic_publish("", name, b"kept")
        assert drain(channel, name) == [b"kept"]


@pytest.mark.slow
def test_racing_declarations_and_deletions_are_not_refused_and_leave_a_replicated_queue(adapting_site):
    site, until = adapting_site, time.monotonic() + RACE_SECONDS
    site.channel().queue_declare("dead", durable=True)

    def race(turn):
        refusals = []
        while time.monotonic() < until:
            with suppress(AMQPError), site.connection(turn) as connection:
                channel = connection.channel()
                try:
                    channel.queue_declare("raced", durable=True, arguments=ARGUMENTS)
                    channel.basic_publish("", "raced", b"rejected")
                    if method := channel.basic_get("raced")[0]:
                        channel.basic_reject(method.delivery_tag, requeue=False)
                    channel.queue_delete("raced")
                except ChannelClosedByBroker as error:
                    refusals += [error.reply_text] if error.reply_code == 406 else []
        return refusals

    with ThreadPoolExecutor() as pool:
        assert list(pool.map(race, range(3))) == [[], [], []]
    site.channel().queue_delete("raced")
    assert_is_usable(site, "raced")
    assert site.types()["raced"] == "quorum"


def test_a_name_whose_replicas_have_outlived_their_record_gets_a_classic_queue(adapting_site):
    site = adapting_site
    site.channel().queue_declare("orphaned", durable=True, arguments=ARGUMENTS)
    site.cluster.ctl(1, "eval", DELETE_RECORD)
    try:
        assert_is_usable(site, "orphaned")
        assert site.types() == {"orphaned": "classic"}
    finally:
        site.cluster.ctl(1, "eval", DELETE_REPLICAS)
