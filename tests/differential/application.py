"""An application that declares a topology, publishes and consumes, and writes down all that it observes."""

import random
import zlib
from collections import defaultdict
from contextlib import closing, suppress
from dataclasses import dataclass, field

from pika import spec

from rmqcluster.errors import BrokerUnavailable
from rmqcluster.operate.transfer.content import LONG, RawMessage, sized, split_fields, split_properties, text_headers
from rmqcluster.operate.transfer.link import RawLink, TransferFailed
from rmqcluster.operate.transfer.mover import Mover
from tests.differential.topologies import DELAY, SINKS, STREAM, traffic
from tests.support.common import PATIENCE_SECONDS, wait_until

BACKLOG = "backlog"


@dataclass(frozen=True)
class Received:
    name: str  # the start of its body
    traits: dict  # all that a consumer can see of it


@dataclass
class Observations:
    # By queue, phase, and the queue that a dead letter comes from: only within those is there an order.
    received: dict = field(default_factory=lambda: defaultdict(list))
    confirms: dict = field(default_factory=dict)  # message name -> the broker's answers
    exchanges: dict = field(default_factory=dict)  # message name -> the exchange that it was published to
    retries: dict = field(default_factory=dict)  # (queue, message name) -> did it come back?
    answers: dict = field(default_factory=dict)  # (queue or exchange, what was tried) -> the outcome


class Typed:
    """A method with arguments that are encoded already: pika cannot write every type."""

    def __init__(self, method, arguments):
        self.INDEX, self._pieces = method.INDEX, [*method.encode()[:-1], sized(arguments, LONG)]

    def encode(self):
        return list(self._pieces)


class Application:
    def __init__(self, seed, topology):
        self._seed, self.topology = seed, topology
        self._retries = {}  # queue -> some messages of its backlog, as they were delivered
        self.observed = Observations()

    def connect(self, servers):
        self._servers, self._link = servers, RawLink(servers, "application")
        self._open_channel()

    def close(self):
        self._link.close()

    def _open_channel(self):
        self._channel = self._link.open_channel()
        self._link.call(self._channel, spec.Confirm.Select())

    def build_backlog(self):
        """With some dead letters."""
        self._declare()
        assert set(self.observed.answers.values()) == {"ok"}, self.observed.answers
        self._publish("early", 40)
        self._consume("early")
        self._publish(BACKLOG)
        wait_until(lambda: not self._count(DELAY), PATIENCE_SECONDS, "the delay queue is empty")

    def go_on(self):
        """The bindings are used before they are made again, which would replace one that is lost."""
        self._publish("after")
        self._consume("after")
        self._declare()
        self._publish("redeclared", 60)
        self._consume("redeclared")
        for binding in random.Random(self._seed).sample(self.topology.bindings, 12):
            if binding.source.startswith("the-") and binding.source != "the-x-consistent-hash":
                self._unbind(binding)
        self._publish("unbound", 60)
        self._consume("unbound")

    def sink_sizes(self):
        return [self._count(queue) for queue in (*SINKS, DELAY) if queue != STREAM]

    def finish(self):
        for queue in SINKS:
            if queue == STREAM:
                with Mover(self._servers) as mover, closing(mover.browse(STREAM, is_stream=True)) as messages:
                    self._record(queue, "all", [(message, False) for message in messages])
            else:
                self._record(queue, "all", [(got.message, got.is_redelivered) for got in self._receive(queue)])
        for queue, messages in self._retries.items():
            for message in messages:
                self.observed.retries[queue, _name(message)] = self._retry(queue, message)
        for queue in self.topology.work_queues[::2]:
            self._link.call(self._channel, spec.Queue.Purge(0, queue))
            self._try(queue, "delete if empty", spec.Queue.Delete(0, queue, if_empty=True))

    def _declare(self):
        for exchange in self.topology.exchanges:
            options = {"durable": True, "auto_delete": exchange.auto_delete, "internal": exchange.internal}
            method = spec.Exchange.Declare(0, exchange.name, exchange.type, **options)
            self._try(exchange.name, "declare", Typed(method, exchange.arguments))
        for queue in self.topology.queues:
            self._try(queue.name, "declare", Typed(spec.Queue.Declare(0, queue.name, durable=True), queue.arguments))
        for binding in self.topology.bindings:
            kind = spec.Exchange.Bind if binding.to_exchange else spec.Queue.Bind
            method = Typed(kind(0, binding.destination, binding.source, binding.key), binding.arguments)
            self._try(binding.destination, f"bind {binding}", method)

    def _unbind(self, binding):
        kind = spec.Exchange.Unbind if binding.to_exchange else spec.Queue.Unbind
        method = Typed(kind(0, binding.destination, binding.source, binding.key), binding.arguments)
        self._try(binding.destination, f"unbind {binding}", method)

    def _try(self, subject, what, method):
        try:
            self._link.call(self._channel, method)
            outcome = "ok"
        except TransferFailed as error:
            print(subject, what, error)
            outcome = "refused"
            self._open_channel()
        except BrokerUnavailable:
            outcome = "disconnected"
            self.close()
            self.connect(self._servers)
        self.observed.answers[subject, what] = outcome

    def _publish(self, phase, count=90):
        for message in traffic(self._seed, phase, self.topology, count):
            self.observed.confirms[_name(message)] = self._send(message)
            self.observed.exchanges[_name(message)] = message.exchange.decode()

    def _send(self, message):
        """One at a time, so that a length limit refuses the same ones."""
        link = self._link
        link.confirms.clear()
        link.publish(self._channel, message.exchange, message)
        try:
            while not link.confirms or isinstance(link.confirms[-1], spec.Basic.Return):
                assert link.wait(PATIENCE_SECONDS), "no confirm"
        except TransferFailed:  # as when its auto-delete exchange has lost its last binding
            self._open_channel()
            return ["refused"]
        return [answer.NAME for answer in link.confirms]

    def _consume(self, phase):
        """Rejects some messages, and returns some once."""
        for queue in self.topology.work_queues:
            first = self._receive(queue)
            self._record(queue, phase, [(got.message, got.is_redelivered) for got in first])
            backlog = [got.message for got in first if _name(got.message).startswith(BACKLOG)]
            self._retries.setdefault(queue, []).extend(sorted(backlog, key=_name)[:3])
            returned = 0
            for got in first:
                fate = zlib.crc32(_name(got.message).encode()) % 8
                returned += fate == 0
                self._settle(got, spec.Basic.Reject(got.tag, requeue=fate == 0) if fate < 2 else None)
            wait_until(lambda: self._count(queue) >= returned, PATIENCE_SECONDS, f"{queue} has them back")  # noqa: B023
            again = self._receive(queue)
            self._record(queue, f"{phase}, again", [(got.message, got.is_redelivered) for got in again])
            for got in again:
                self._settle(got, None)

    def _settle(self, got, refusal):
        self._link.send(self._channel, refusal or spec.Basic.Ack(got.tag))

    def _receive(self, queue):
        """All that wait, unacknowledged."""
        link, count = self._link, self._count(queue)
        if not count:
            return []
        tag = link.call(self._channel, spec.Basic.Consume(0, queue)).consumer_tag
        while len(link.deliveries) < count:
            assert link.wait(PATIENCE_SECONDS), f"{queue} delivers nothing"
        link.call(self._channel, spec.Basic.Cancel(tag))
        return [link.deliveries.popleft() for _ in range(len(link.deliveries))]

    def _count(self, queue):
        return self._link.call(self._channel, spec.Queue.Declare(0, queue, passive=True)).message_count

    def _retry(self, queue, message):
        """Does it come back if it is published as it was delivered, as Celery does?"""
        self._link.call(self._channel, spec.Queue.Purge(0, queue))
        with suppress(TransferFailed):
            self._send(RawMessage(message.exchange, message.routing_key, message.properties, b"a retry"))
        return self._count(queue) > 0

    def _record(self, queue, phase, deliveries):
        for message, is_redelivered in deliveries:
            origin = text_headers(message.properties).get("x-first-death-queue")
            traits = {"exchange": message.exchange, "key": message.routing_key, "body": bytes(message.body)}
            traits |= {"redelivered": is_redelivered, **_properties(message.properties)}
            self.observed.received[queue, phase, origin].append(Received(_name(message), traits))


def _name(message):
    return b" ".join(bytes(message.body).split(b" ")[:2]).decode()


def _properties(raw):
    properties = split_properties(raw)
    headers = {name.decode(): (tag, value) for name, tag, value in split_fields(properties.pop("headers", b""))}
    if "x-death" in headers:
        tables = split_fields(headers["x-death"][1], named=False)
        headers["x-death"] = deaths = [{name: value for name, *value in split_fields(table)} for _, _, table in tables]
        headers["x-death exchanges"] = [death.pop(b"exchange") for death in deaths]
        for death in deaths:
            del death[b"time"]  # the twins' messages die at different times
    return properties | {f"header {name}": value for name, value in headers.items()}
