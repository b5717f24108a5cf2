"""The checks of a definitions file accept what RabbitMQ imports as meant, and refuse what it would ignore."""

import pytest

from rmqcluster.broker.definitions.mistakes import mistakes
from rmqcluster.broker.definitions.reading import check

QUEUE = {"name": "q", "durable": True}


def bound_to(source, kind, **binding):
    return {
        "queues": [QUEUE],
        "exchanges": [{"name": source, "type": kind}] if kind else [],
        "bindings": [{"source": source, "destination": "q", "destination_type": "queue", **binding}],
    }


@pytest.mark.parametrize("binding", [{}, {"routing_key": None}])
@pytest.mark.parametrize(("source", "kind"), [("e", "fanout"), ("e", "headers"), ("amq.fanout", ""), ("amq.match", "")])
def test_a_binding_needs_no_routing_key_if_its_exchange_reads_none(source, kind, binding):
    definitions = check(bound_to(source, kind, **binding))
    assert definitions["bindings"][0]["routing_key"] == ""
    assert list(mistakes(definitions)) == []


@pytest.mark.parametrize(("source", "kind"), [("e", "direct"), ("e", "topic"), ("amq.topic", "")])
def test_any_other_binding_needs_one(source, kind):
    with pytest.raises(ValueError, match="has no routing_key"):
        check(bound_to(source, kind))


def test_a_queue_is_durable_unless_it_says_otherwise():
    assert check({"queues": [{"name": "q"}]})["queues"][0]["durable"] is True


@pytest.mark.parametrize(
    ("written", "chosen", "fix"),
    [
        ("quorum", None, 'add "x-queue-type": "quorum"'),
        ("Quorum", None, 'add "x-queue-type": "quorum"'),
        ("qourum", None, 'add "x-queue-type": "quorum"'),
        ("STREAM", None, 'add "x-queue-type": "stream"'),
        ("rabbit_quorum_queue", None, 'add "x-queue-type": "quorum"'),
        ("Quorum", "classic", "makes it a classic queue"),
        ("replicated", None, "remove it"),
        ("classic", None, None),
        ("quorum", "quorum", None),
        ("rabbit_classic_queue", "classic", None),
        ("rabbit_mqtt_qos0_queue", None, None),
    ],
)
def test_a_queues_type_field_must_not_promise_another_type(written, chosen, fix):
    row = QUEUE | {"type": written, "arguments": {"x-queue-type": chosen} if chosen else {}}
    assert [fix in mistake for mistake in mistakes(check({"queues": [row]}))] == ([True] if fix else [])


@pytest.mark.parametrize(("kind", "count"), [("Quorum", 2), ("quorum", 0), ("undefined", 0), (None, 0)])
def test_a_vhosts_default_type_is_checked_in_both_places(kind, count):
    row = {"name": "/fog", "default_queue_type": kind, "metadata": {"default_queue_type": kind}}
    assert len(list(mistakes(check({"vhosts": [row]})))) == count
