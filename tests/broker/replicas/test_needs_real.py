"""Two real brokers: one sees that a classic queue on the other is in use, whatever sends to it."""

import json
import os
import signal
import struct
from contextlib import ExitStack, contextmanager

import pytest

from rmqcluster.broker.replicas.needs import NeedsReader
from rmqcluster.cluster.core.model import Purpose
from rmqcluster.cluster.core.records import Boot
from rmqcluster.deploy.demo.tcp_ports import free_ports
from tests.broker.replicas.streams_rig import evaluate
from tests.broker.replicas.upkeep_rig import USER, channel, declare
from tests.support import other_protocols
from tests.support.broker_rig import rigs
from tests.support.common import PATIENCE_SECONDS, wait_until
from tests.support.other_protocols import _described, _frame, _sized

pytestmark = [pytest.mark.broker, pytest.mark.slow, pytest.mark.xdist_group("needs")]

QUEUE = "mail"
LOGIN = ("/fog", "tester", "canary")
HERE = {"x-queue-leader-locator": "client-local"}
TO_QUEUE = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": QUEUE}


class Brokers:
    """Clients connect to `near`, and `QUEUE` lives on `far`."""

    def __init__(self, near, far):
        self.near = near
        self.far = far
        self.ports = {}
        plugins = "[rabbitmq_management,rabbitmq_mqtt,rabbitmq_stomp,rabbitmq_shovel,rabbitmq_federation].\n"
        for rig in (far, near):
            (rig.base / "enabled_plugins").write_text(plugins)
            self.ports = dict(zip(("mqtt", "stomp"), free_ports(2), strict=True))
            lines = (f"{name}.listeners.tcp.1 = 127.0.0.1:{port}\n" for name, port in self.ports.items())
            (rig.base / "conf.d/60-test.conf").write_text("".join(lines))
            rig.start_ready(Boot(Purpose.JOIN, "c1", far.settings.node) if rig is near else None)
        evaluate(near, USER.rstrip("."))

    def ctl(self, *arguments):
        self.near.ctl.run("rabbitmqctl", *arguments, "--vhost", "/fog", deadline_seconds=PATIENCE_SECONDS)

    @contextmanager
    def far_is_frozen(self):
        os.kill(self.far.process.pid, signal.SIGSTOP)
        try:
            yield
        finally:
            os.kill(self.far.process.pid, signal.SIGCONT)


@pytest.fixture(scope="module")
def pair():
    with rigs(2) as (near, far):
        yield Brokers(near, far)


@pytest.fixture
def brokers(pair):
    """Declare `QUEUE` with a message, from a client that has left again. The last test's clients are gone too."""
    wait_until(lambda: not NeedsReader(pair.near.ctl.read_json).read().clients, PATIENCE_SECONDS, "no client is left")
    with channel(pair.far) as declaring:
        declare(declaring, QUEUE, "classic", HERE)
        declaring.queue_bind(QUEUE, "amq.topic", QUEUE)
        declaring.basic_publish("", QUEUE, b"waits")
    yield pair
    with channel(pair.far) as deleting:
        for queue in (QUEUE, "source"):
            deleting.queue_delete(queue)


def closed_by(stack, peer):
    stack.enter_context(peer._socket)
    return peer


# Each of these prepares a sender, and returns the function that makes it send.


def amqp_091(brokers, stack):
    publisher = stack.enter_context(channel(brokers.near)).connection.channel()
    return lambda: publisher.basic_publish("", QUEUE, b"new")


def amqp_10(brokers, stack):
    null, zero, window, false = b"\x40", b"\x43", b"\x52\x64", b"\x42"
    peer = closed_by(stack, other_protocols.amqp10_login(brokers.near.settings.amqp_port, *LOGIN))
    peer.expect(other_protocols.AMQP_OPEN)
    peer.ask(_frame(_described(0x11, null, zero, window, window)), b"\0\x53\x11")
    ends = _described(0x28), _described(0x29, _sized(0xA1, f"/queues/{QUEUE}"))
    attach = _described(0x12, _sized(0xA1, "link"), zero, false, null, null, *ends, null, null, zero)
    peer.ask(_frame(attach), b"\0\x53\x13")
    transfer = _described(0x14, zero, zero, _sized(0xA0, "tag"), zero) + b"\0\x53\x75" + _sized(0xA0, "new")
    return lambda: peer.send(_frame(transfer))


def mqtt(brokers, stack):
    peer = closed_by(stack, other_protocols.mqtt_login(brokers.ports["mqtt"], *LOGIN))
    peer.expect(other_protocols.MQTT_ACCEPTED)
    topic = struct.pack("!H", len(QUEUE)) + QUEUE.encode()
    return lambda: peer.send(bytes([0x30, len(topic)]) + topic)


def stomp(brokers, stack):
    declare(stack.enter_context(channel(brokers.near)), "source", "classic", HERE)
    peer = closed_by(stack, other_protocols.stomp(brokers.ports["stomp"], *LOGIN, "source"))
    return lambda: peer.send(f"SEND\ndestination:/amq/queue/{QUEUE}\n\nnew\0".encode())


def through_source(brokers, stack, kind, arguments):
    publisher = stack.enter_context(channel(brokers.near))
    declare(publisher, "source", kind, HERE | arguments)
    return lambda: publisher.basic_publish("", "source", b"new")


def shovel(brokers, stack):
    send = through_source(brokers, stack, "classic", {})
    ends = {"src-uri": "amqp:///%2Ffog", "src-queue": "source", "dest-uri": "amqp:///%2Ffog", "dest-queue": QUEUE}
    brokers.ctl("set_parameter", "shovel", "mover", json.dumps(ends))
    stack.callback(brokers.ctl, "clear_parameter", "shovel", "mover")
    watcher = stack.enter_context(channel(brokers.near))
    wait_until(lambda: watcher.queue_declare("source", passive=True).method.consumer_count, PATIENCE_SECONDS, "it runs")
    return send


def dead_letter(brokers, stack):
    return through_source(brokers, stack, "classic", TO_QUEUE | {"x-message-ttl": 0})


def dead_letter_through_exchanges(brokers, stack):
    with channel(brokers.near) as declaring:
        declaring.exchange_declare("dead", "direct", arguments={"alternate-exchange": "amq.fanout"})
        declaring.exchange_bind("amq.topic", "amq.fanout")
    return through_source(brokers, stack, "classic", TO_QUEUE | {"x-dead-letter-exchange": "dead", "x-message-ttl": 0})


def dead_letter_at_least_once(brokers, stack):
    safe = {"x-dead-letter-strategy": "at-least-once", "x-overflow": "reject-publish", "x-quorum-initial-group-size": 1}
    return through_source(brokers, stack, "quorum", TO_QUEUE | safe | {"x-message-ttl": 0})


def await_use(reader, brokers):
    wait_until(lambda: reader.read().used_copies, PATIENCE_SECONDS, "the queue is seen in use")
    assert reader.read().used_copies == ((brokers.far.settings.node, f"/fog {QUEUE}"),)


@pytest.mark.parametrize(
    "prepare",
    [
        *(shovel, amqp_091, amqp_10, mqtt, stomp),
        *(dead_letter, dead_letter_through_exchanges, dead_letter_at_least_once),
    ],
)
def test_a_sender_is_seen_although_nothing_reaches_the_queue(brokers, prepare):
    reader = NeedsReader(brokers.near.ctl.read_json)
    with ExitStack() as stack:
        send = prepare(brokers, stack)
        assert NeedsReader(brokers.near.ctl.read_json).read().used_copies == ()
        reader.read()
        with brokers.far_is_frozen():
            send()
            await_use(reader, brokers)


def test_a_publisher_is_seen_after_its_connection_has_ended(brokers):
    reader = NeedsReader(brokers.near.ctl.read_json)
    reader.read()
    with channel(brokers.near) as publisher:
        publisher.basic_publish("", QUEUE, b"new")
    wait_until(
        lambda: not NeedsReader(brokers.near.ctl.read_json).read().used_copies, PATIENCE_SECONDS, "it is detached"
    )

    assert reader.read().used_copies == ((brokers.far.settings.node, f"/fog {QUEUE}"),)


@pytest.mark.parametrize("use", ["basic_get", "basic_consume"])
def test_a_receiver_is_seen_on_either_broker(brokers, use):
    arguments = (QUEUE,) if use == "basic_get" else (QUEUE, print)
    with channel(brokers.near) as receiver:
        getattr(receiver, use)(*arguments)
        await_use(NeedsReader(brokers.near.ctl.read_json), brokers)
    with channel(brokers.far) as receiver:
        getattr(receiver, use)(*arguments)
        assert NeedsReader(brokers.far.ctl.read_json).read().only_copy == f"/fog {QUEUE}"


def test_a_queue_is_idle_while_only_its_neighbours_work_and_tools_list_it(brokers):
    def is_counted():
        return [queue.messages for queue in brokers.far.ctl.replicas.look().queues if queue.name == QUEUE] == [1]

    wait_until(is_counted, PATIENCE_SECONDS, "the waiting message is counted")
    readers = [NeedsReader(rig.ctl.read_json) for rig in (brokers.near, brokers.far)]
    with channel(brokers.near) as neighbour:
        neighbour.queue_bind(QUEUE, "amq.direct", QUEUE)
        elsewhere = {"x-dead-letter-exchange": "amq.direct", "x-dead-letter-routing-key": "other", "x-message-ttl": 0}
        declare(neighbour, "source", "classic", HERE | elsewhere)
        for _ in range(3):
            neighbour.basic_publish("", "source", b"expires")
            neighbour.queue_declare(QUEUE, passive=True)
            brokers.ctl("list_queues")
            near_needs, far_needs = (reader.read() for reader in readers)

    assert (near_needs.only_copy, near_needs.used_copies) == ("/fog source", ())
    assert (far_needs.only_copy, far_needs.used_copies) == ("", ())
