"""What `messages` refuses or names because a queue would drop a message, or treat it otherwise."""

import json
from contextlib import closing
from pathlib import Path

import pika
import pytest

from rmqcluster.broker.definitions.traits import arrival_hazards, holding_hazards, queue_traits
from rmqcluster.client.dead_letters import QUEUE_HEADER
from rmqcluster.operate.transfer.returning import return_exchange
from tests.operate.transfer.transfer_rig import numbered

DEAD = {"x-dead-letter-exchange": "dlx"}


def traits(arguments=None, policy=None, **fields):
    queue = {"vhost": "/", "name": "q", "type": "classic", "arguments": arguments, **fields}
    policies = [{"vhost": "/", "pattern": "^q$", "priority": 0, "definition": policy}] if policy else []
    return queue_traits(queue, [policies, []], "4.2.5")


def only(hazards):
    (hazard,) = hazards
    return hazard


@pytest.mark.parametrize(
    ("target", "consumers", "words", "is_loss"),
    [
        (traits({"x-message-ttl": 0}), 1, "TTL of 0 s: messages that wait longer are dropped", True),
        (traits(policy={"message-ttl": 5000}), 0, "TTL of 5 s, and no consumer", True),
        (traits({"x-message-ttl": 10**9}, {"message-ttl": 5000}), 1, "TTL of 5 s", False),
        (traits({"x-message-ttl": 10**9}), 0, "are dropped", False),
        (traits({"x-message-ttl": 5000, **DEAD}), 0, "dead-lettered to dlx", False),
        (traits(policy={"expires": 5000}), 0, "not been used for 5 s", True),
        (traits({"x-expires": 5000}), 1, "not been used for 5 s", False),
        (traits(auto_delete=True), 0, "last consumer", False),
        (traits(durable=False), 0, "not durable", False),
        (traits(type="stream", policy={"message-ttl": 1}), 0, "is a stream", False),
        (traits({"x-message-deduplication": True}), 0, "x-message-deduplication", False),
        (traits({"x-max-priority": 5}), 0, "order of delivery", False),
        (traits(type="quorum"), 0, "dropped after 20 returns", False),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_what_a_target_does_to_messages(target, consumers, words, is_loss):
    hazard = only(arrival_hazards(target, consumers, traits()))

    assert (words in hazard.words, hazard.is_loss) == (True, is_loss)


def test_what_only_the_source_did():
    assert "is dropped; in q it was dead-lettered to dlx" in only(arrival_hazards(traits(), 0, traits(DEAD))).words
    assert "one copy" in only(arrival_hazards(traits(), 0, traits(type="quorum"))).words


def test_equal_queues_need_no_word():
    queue = traits({"x-message-ttl": 5000, "x-max-priority": 3, **DEAD})

    assert not [*arrival_hazards(queue, 0, queue), *arrival_hazards(traits(), 0), *holding_hazards(traits(), 3)]


def test_holding_matters_only_to_a_queue_with_consumers():
    short, long, bounded = (
        traits({"x-message-ttl": 5000}),
        traits({"x-message-ttl": 10**9}),
        traits({"x-max-length": 9}),
    )

    assert [only(holding_hazards(queue, 1)).is_loss for queue in (short, long, bounded)] == [True, False, False]
    assert not [*holding_hazards(short, 0), *holding_hazards(bounded, 0)]


@pytest.mark.proves("H1")
@pytest.mark.broker
def test_a_target_that_would_let_them_expire_is_refused(place):
    place.queue("a", messages=numbered(3))
    place.queue("brief")
    place.policy({"message-ttl": 0}, "^brief$")
    place.channel.basic_publish("", "a", b"3", pika.BasicProperties(headers={QUEUE_HEADER: "brief"}))
    place.run("export", "a", "out")

    for words in (("move", "a", "brief"), ("import", "brief", "out"), ("move", "a", "--back")):
        code, said = place.run(*words)
        assert (code, "brief has a TTL of 0 s" in said) == (1, True)
    place.await_count("a", 4)
    code, said = place.run("move", "a", "brief", "--force", "--limit", "1", "--json")
    assert (code, "TTL of 0 s" in json.JSONDecoder().raw_decode(said)[0]["notes"][0]) == (0, True)


@pytest.mark.broker
def test_a_copy_does_not_keep_messages_from_their_consumers_until_they_expire(place):
    place.queue("a", {"x-message-ttl": 300_000}, numbered(30))
    place.channel.basic_publish("", "a", b"30", pika.BasicProperties(expiration="200000"))
    with closing(place.connection.channel()) as busy:
        busy.basic_qos(prefetch_count=1)
        busy.basic_consume("a", lambda *_: None)
        place.await_count("a", 30)

        code, said = place.run("export", "a", "out")
        assert (code, "a has consumers and a TTL of 300 s" in said, Path("out").exists()) == (1, True, False)
        code, said = place.run("peek", "a")
        assert (code, "note: a has consumers" in said) == (0, True)
        code, said = place.run("export", "a", "out", "--force")
        assert (code, "a TTL of their own" in said) == (0, True)


@pytest.mark.broker
def test_a_dead_letter_goes_back_by_the_exchange_that_it_first_came_from(place):
    place.queue("dead")
    place.queue("a", {"x-dead-letter-exchange": "amq.fanout", "x-dead-letter-routing-key": "failed"})
    place.channel.exchange_declare("shop")
    place.channel.queue_bind("dead", "amq.fanout")
    place.channel.queue_bind("a", "shop", "new")
    for route in (("", "a"), ("shop", "new")):
        place.channel.basic_publish(*route, b"", pika.BasicProperties(expiration="0"))
    place.await_count("dead", 2)

    assert place.run("move", "dead", "--back")[0] == 0

    routes = [(message.exchange.decode(), message.routing_key) for message in place.as_delivered("a")]
    assert routes == [("", b"a"), (return_exchange("a", "shop"), b"new")]
