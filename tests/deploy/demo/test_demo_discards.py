"""An edit of policies names the messages that it discards, and they are what a real broker then discards."""

import base64
import hashlib
import json

import pika
import pytest

from rmqcluster.deploy.demo.state import HOST
from tests.support.clusters.typed_demo import typed_demo
from tests.support.common import PATIENCE_SECONDS, wait_until

pytestmark = [pytest.mark.broker, pytest.mark.slow]
UP = ("--demo", "up")
HELD = 30
CLASSIC = {"x-queue-type": "classic"}
QUORUM = {"x-queue-type": "quorum"}
STREAM = {"x-queue-type": "stream", "x-stream-max-segment-size-bytes": 1000}
SHORT = {"max-length": 10}
SMALL = {"max-length-bytes": 1000}  # ten messages
REFUSING = {**SMALL, "overflow": "reject-publish"}
AT_LEAST_ONCE = {"dead-letter-exchange": "absent", "dead-letter-strategy": "at-least-once"}
QUEUES = {
    **dict.fromkeys(("classic", "classic-refusing", "classic-ttl", "unused", "operator", "shadowed", "fits"), CLASSIC),
    **dict.fromkeys(("quorum", "quorum-refusing", "quorum-ttl", "dead", "returned", "fresh"), QUORUM),
    **dict.fromkeys(("stream-size", "stream-age"), STREAM),
    "stream-young": STREAM,
    "stream-whole": {"x-queue-type": "stream"},
}


def policy(queue, definition, name=None, priority=0):
    return {"vhost": "/fog", "name": name or queue, "pattern": f"^{queue}$", "priority": priority} | {
        "definition": definition
    }


SHIELD = policy("shadowed", {"max-length": 1000}, "shield", priority=1)
HARMLESS = [
    policy("shadowed", SHORT),  # In the file's order, this would be in force before its shield.
    policy("fits", {"max-length": HELD}),
    policy("quorum-refusing", REFUSING),
    policy("classic-ttl", {"message-ttl": 1}),
    policy("quorum-ttl", {"message-ttl": 1}),
    policy("fresh", {"delivery-limit": 1}),
    policy("dead", {**AT_LEAST_ONCE, "overflow": "reject-publish"}),
    policy("stream-young", {"max-age": "1D"}),
    policy("stream-whole", SMALL),
]
HARMFUL = [
    policy("classic", SHORT),
    policy("quorum", SHORT),
    policy("exclusive", SHORT),
    policy("classic-refusing", REFUSING),
    policy("quorum-refusing", SMALL),
    policy("unused", {"expires": 1}),
    policy("dead", {"dead-letter-exchange": "absent"}),
    policy("returned", {"delivery-limit": 0}),
    policy("stream-size", SMALL),
    policy("stream-age", {"max-age": "1s"}),
]
OPERATOR_POLICY = {"vhost": "/fog", "component": "operator_policy", "name": "cap"} | {
    "value": {"pattern": "^operator$", "apply-to": "queues", "priority": 0, "definition": SHORT}
}
CUT = ("classic", "quorum", "classic-refusing", "quorum-refusing", "operator", "shadowed")


@pytest.fixture(scope="module")
def demo():
    with typed_demo(1) as demo:
        demo.shipped = json.loads((demo.directory / "definitions.json").read_text())
        yield demo


def write(demo, **sections):
    (demo.directory / "definitions.json").write_text(json.dumps(demo.shipped | sections))


def fill(channel, name, **options):
    channel.queue_declare(name, **options)
    for number in range(HELD):
        channel.basic_publish("", name, b"%100d" % number, pika.BasicProperties(delivery_mode=2))


def ready(demo, names):
    with demo.connection(1) as connection:
        channel = connection.channel()
        return {name: channel.queue_declare(name, passive=True).method.message_count for name in names}


def first_in(demo, name):
    """The number of the first message that a consumer gets, or None if the queue is gone."""
    with demo.connection(1) as connection:
        channel = connection.channel()
        channel.basic_qos(prefetch_count=1)
        arguments = {"x-stream-offset": "first"} if name.startswith("stream") else {}
        try:
            return int(next(channel.consume(name, arguments=arguments, inactivity_timeout=PATIENCE_SECONDS))[2])
        except pika.exceptions.ChannelClosedByBroker:
            return None


def fill_confirmed(demo, name, arguments):
    with demo.connection(1) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        fill(channel, name, durable=True, arguments=arguments)


def test_a_limit_discards_nothing_without_consent(demo):
    fill_confirmed(demo, "orders", QUORUM)
    write(demo, policies=[policy("orders", SHORT)])
    loss = "queue /fog orders loses 20 of its 30 messages"

    with demo.running(*UP) as (command, output):
        command.wait()

    assert (first_in(demo, "orders"), command.returncode, loss in output()) == (0, 1, True)


def test_the_plan_of_provision_names_what_it_would_discard(demo):
    fill_confirmed(demo, "mail", QUORUM)
    write(demo, policies=[policy("mail", SHORT)])

    plan = demo.run("--demo", "provision", "--file", str(demo.directory / "definitions.json"))

    assert "queue /fog mail loses 20 of its 30 messages" in plan
    assert ready(demo, ["mail"]) == {"mail": HELD}


def test_a_member_that_starts_with_such_an_edit_withholds_it(demo):
    fill_confirmed(demo, "kept", QUORUM)
    demo.run("--demo", "kill", "1")
    write(demo, policies=[policy("kept", SHORT)])

    assert "queue /fog kept loses 20 of its 30 messages" in demo.run(*UP, code=1)
    assert "kept" in (demo.state.files_directory(demo.state.node(1)) / "definitions.json").read_text()

    def is_named():
        return "policy /fog kept (may discard messages)" in demo.run("--demo", "status")

    wait_until(is_named, PATIENCE_SECONDS, "status names the withheld policy")
    assert ready(demo, ["kept"]) == {"kept": HELD}


def test_a_full_queue_fails_only_the_edit_that_has_caused_it(demo):
    fill_confirmed(demo, "roomy", QUORUM)
    with demo.connection(1) as connection:
        fill(connection.channel(), "full", durable=True, arguments={"x-max-length": 5, "x-overflow": "reject-publish"})
    wait_until(lambda: "FULL" in str(demo.json("--demo", "status")["reasons"]), 120, "the queue is known to be full")

    write(demo, policies=[policy("roomy", {"max-length": HELD + 1, "overflow": "reject-publish"})])
    assert "FULL, publishers are refused: /fog full (5 of 5 messages). See:" in demo.run(*UP)
    demo.run("--demo", "health", code=1)
    demo.run("--demo", "health", "--ignore-full-queues")  # what ends the `up` of a stack

    write(demo, policies=[policy("roomy", {"max-length": HELD, "overflow": "reject-publish"})])
    assert "roomy (30 of 30 messages). See:" in demo.run(*UP, code=1)
    with demo.connection(1) as connection:
        for name in ("full", "roomy"):
            connection.channel().queue_delete(name)


@pytest.mark.timeout(900)
def test_only_an_edit_that_discards_asks(demo):
    with demo.connection(1) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        for name, arguments in QUEUES.items():
            fill(channel, name, durable=True, arguments=arguments)
    write(demo, policies=[*HARMLESS, SHIELD])
    assert "[discards messages]" not in demo.run(*UP)
    plain = [name for name in QUEUES if not name.startswith("stream")]
    assert ready(demo, plain) == dict.fromkeys(plain, HELD)
    assert [first_in(demo, name) for name in ("stream-young", "stream-whole")] == [0, 0]

    policies = {row["name"]: row for row in (*HARMLESS, *HARMFUL)}
    write(demo, policies=list(policies.values()), parameters=[OPERATOR_POLICY])
    with demo.connection(1) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        fill(channel, "exclusive", exclusive=True)
        for name, requeue in (("dead", False), ("returned", True)):
            for tag in [channel.basic_get(name)[0].delivery_tag for _ in range(3)]:
                channel.basic_reject(tag, requeue=requeue)
        wait_until(lambda: ready(demo, ["returned"])["returned"] == HELD, PATIENCE_SECONDS, "they are returned")
        discards = demo.json(*UP, "--plan", "--remove-leftovers")["definitions"]["discards"]
    losses = {discard["queue"]: discard["messages"] for discard in discards}
    stream_losses = {name: losses.pop(name) for name in ("stream-size", "stream-age")}
    assert losses == dict.fromkeys((*CUT, "exclusive"), 20) | {"unused": HELD, "dead": 3, "returned": 3} | {
        "classic-refusing": HELD,  # A limit of size gives only an upper bound.
        "quorum-refusing": HELD,
    }
    untouched = ready(demo, plain)
    said = demo.run(*UP, code=1)
    assert "queue /fog classic loses 20 of its 30 messages: policy /fog classic lowers max-length to 10" in said
    assert "needs your consent (discards messages" in said
    assert "was not agreed to" in demo.run("--demo", "provision", "--yes", "--no-discards", code=1)
    assert ready(demo, plain) == untouched

    demo.run(*UP, "--remove-leftovers", "--yes")
    firsts = {name: first_in(demo, name) for name in CUT}
    assert firsts.pop("quorum-refusing") in (20, 21)  # RabbitMQ 4.3 counts more than the body in a message's size.
    assert set(firsts.values()) == {20}
    assert first_in(demo, "unused") is None
    wait_until(lambda: all(first_in(demo, name) for name in stream_losses), PATIENCE_SECONDS, "segments are deleted")
    assert all(first_in(demo, name) <= loss for name, loss in stream_losses.items())
    assert {first_in(demo, name) for name in ("classic-ttl", "quorum-ttl", "fits", "fresh")} == {0}
    assert demo.json(*UP, "--plan")["differences"] == []


def test_an_account_of_an_old_export_logs_in_even_if_it_was_stored_wrongly(demo):
    def logs_in(name):
        credentials = pika.PlainCredentials(name, "secret")
        parameters = pika.ConnectionParameters(HOST, demo.state.node(1).amqp_port, "/fog", credentials)
        try:
            pika.BlockingConnection(parameters).close()
        except pika.exceptions.ProbableAuthenticationError:
            return False
        return True

    def accounts(*names):
        md5 = base64.b64encode(b"salt" + hashlib.md5(b"saltsecret").digest()).decode()
        rights = {"vhost": "/fog", "configure": "", "write": "", "read": ""}
        return {
            "users": [{"name": name, "password_hash": md5, "tags": ""} for name in names],
            "permissions": [{"user": name, **rights} for name in names],
        }

    write(demo, **accounts("stored"))  # Without the version, it is stored as earlier releases did.
    demo.run(*UP)
    assert not logs_in("stored")

    write(demo, **accounts("stored", "new"), rabbit_version="3.5.7")
    demo.run(*UP)
    assert (logs_in("stored"), logs_in("new")) == (True, True)
    assert not [line for line in demo.json(*UP, "--plan")["differences"] if "account" in line]
