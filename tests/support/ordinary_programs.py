"""A publisher and a consumer in each of pika, aio-pika and py-amqp, which `ordinary_clients` runs.

Each program declares its durable queues without a type at every connect. It reconnects after what a rolling restart
causes: a lost connection, one that the broker closed with 320 or 541, a refused TCP connection. Any other refusal ends
it, and a cancelled consumer stays cancelled. aio-pika does whatever `connect_robust` does.
"""

import asyncio
import itertools
import random
import re
import ssl
from contextlib import contextmanager, suppress
from urllib.parse import quote

import aio_pika
import aiormq
import amqp
import pika

from tests.support.ordinary_flows import (
    Message,
)

RECONNECT_SECONDS, POLL_SECONDS, PATIENCE_SECONDS = 0.25, 0.2, 60.0
PREFETCH = 10
RESTART_CODES = (320, 541)
PROPERTIES = (
    *("content_type", "content_encoding", "delivery_mode", "priority", "correlation_id", "reply_to", "expiration"),
    *("message_id", "timestamp", "type", "user_id", "app_id"),
)


class Cancelled(Exception):
    """The broker cancelled the consumer."""


class Program:
    """What the libraries share. `publish` and `consume` return once their event is set."""

    def __init__(self, clients, flow):
        self.clients, self.flow, self.ledger = clients, flow, clients.ledger
        self.addresses, self.ca = clients.addresses, clients.ca
        self.attempts = itertools.count(clients.flows.index(flow))

    def address(self):
        addresses = self.addresses()
        return addresses[next(self.attempts) % len(addresses)]

    def tls(self):
        return ssl.create_default_context(cafile=self.ca) if self.ca else None

    def run(self, role, stop):
        while not stop.is_set():
            try:
                getattr(self, role)(stop)
            except Exception as error:
                if not (self.is_restart(error) or self.is_outage(error) or self.awaits_password(error)):
                    self.fail(f"gave up to {role}", error)
                    return
                stop.wait(RECONNECT_SECONDS)

    def awaits_password(self, error):
        return self.clients.is_rotating and "Login was refused" in repr(error)

    def is_outage(self, error):
        down = re.search("home node|stopped by supervisor|due to timeout", str(error))
        return self.clients.outages and (isinstance(error, Cancelled) or down is not None)

    def fail(self, what, error):
        self.ledger.failures.append(f"{self.flow.name} ({self.flow.library}) {what}: {error!r}")


class Pika(Program):
    def is_restart(self, error):
        """pika reports a refusal during the handshake only as text."""
        code = re.search(r"\((\d{3})\)", repr(error))
        lost = isinstance(error, pika.exceptions.AMQPConnectionError | OSError)
        return lost and (code is None or int(code[1]) in RESTART_CODES)

    @contextmanager
    def channel(self):
        account = pika.PlainCredentials(self.clients.user, self.clients.password)
        host, port = self.address()
        tls = pika.SSLOptions(self.tls(), host) if self.ca else None
        parameters = pika.ConnectionParameters(host, port, self.clients.vhost, account, ssl_options=tls)
        connection = pika.BlockingConnection(parameters)
        try:
            channel = connection.channel()
            declare(channel, self.flow)
            yield channel
        finally:
            with suppress(pika.exceptions.AMQPError):
                connection.close()

    def publish(self, stop):
        with self.channel() as channel:
            channel.confirm_delivery()
            while not stop.wait(self.clients.publish_seconds):
                with self.clients.turns[self.flow.name], suppress(pika.exceptions.NackError):
                    message = self.ledger.next_message(self.flow)
                    properties = pika.BasicProperties(headers=message.headers, **message.properties)
                    channel.basic_publish(self.flow.exchange, message.key, message.body, properties)
                    self.ledger.confirm(self.flow)

    def consume(self, stop):
        with self.channel() as channel:
            channel.basic_qos(prefetch_count=PREFETCH)
            for method, properties, body in channel.consume(self.flow.queue, inactivity_timeout=POLL_SECONDS):
                if stop.is_set():
                    return
                if method is not None:
                    given = {name: getattr(properties, name) for name in PROPERTIES}
                    message = Message(method.routing_key, body, given, properties.headers or {})
                    self.settle(channel, method.delivery_tag, message)
            raise Cancelled

    def settle(self, channel, tag, message):
        if self.ledger.accepts(self.flow, message):
            channel.basic_ack(tag)
        else:
            channel.basic_reject(tag, requeue=False)


class PyAmqp(Pika):
    def is_restart(self, error):
        lost = isinstance(error, OSError | amqp.exceptions.RecoverableConnectionError)
        return lost or getattr(error, "reply_code", None) in RESTART_CODES

    @contextmanager
    def channel(self):
        clients, (host, port) = self.clients, self.address()
        tls = {"ca_certs": self.ca, "cert_reqs": ssl.CERT_REQUIRED, "server_hostname": host} if self.ca else False
        connection = amqp.Connection(
            f"{host}:{port}", clients.user, clients.password, virtual_host=clients.vhost, confirm_publish=True, ssl=tls
        )
        try:
            connection.connect()
            channel = connection.channel()
            declare(channel, self.flow)
            yield channel
            connection.close()
        finally:
            connection.collect()

    def send(self, channel, message):
        sent = amqp.Message(message.body, application_headers=message.headers, **message.properties)
        with suppress(amqp.exceptions.MessageNacked):
            channel.basic_publish(sent, self.flow.exchange, message.key, confirm_timeout=PATIENCE_SECONDS)
            self.ledger.confirm(self.flow)

    def publish(self, stop):
        with self.channel() as channel:
            while not stop.wait(self.clients.publish_seconds):
                with self.clients.turns[self.flow.name]:
                    self.send(channel, self.ledger.next_message(self.flow))

    def consume(self, stop):
        def take(delivery):
            given = {name: delivery.properties.get(name) for name in PROPERTIES}
            message = Message(delivery.delivery_info["routing_key"], bytes(delivery.body or b""), given, {})
            message.headers.update(delivery.headers or {})
            self.settle(channel, delivery.delivery_tag, message)

        def cancelled(_tag):
            raise Cancelled

        with self.channel() as channel:
            channel.auto_decode = False
            channel.basic_qos(0, PREFETCH, False)
            channel.basic_consume(self.flow.queue, callback=take, on_cancel=cancelled)
            while not stop.is_set():
                with suppress(TimeoutError):
                    channel.connection.drain_events(POLL_SECONDS)


def declare(channel, flow):
    for queue, arguments in flow.queues.items():
        channel.queue_declare(queue, durable=True, auto_delete=False, arguments=dict(arguments))
    for exchange, queue in flow.bindings:
        channel.exchange_declare(exchange, "topic", durable=True, auto_delete=False)
        channel.queue_bind(queue, exchange, "#")


class AioPika(Program):
    INTERRUPTED = (aiormq.AMQPError, aiormq.ChannelInvalidStateError, OSError, asyncio.CancelledError)

    def is_restart(self, error):
        """Only the first connect is the program's to repeat."""
        return isinstance(error, OSError) and "NOT_ALLOWED" not in repr(error)

    def publish(self, stop):
        asyncio.run(self.connected(self.publishing, stop))

    def consume(self, stop):
        asyncio.run(self.connected(self.consuming, stop))

    async def connected(self, work, stop):
        clients, addresses = self.clients, self.addresses

        class Balanced(aio_pika.RobustConnection):
            """`connect_robust` takes one address: that of a load balancer, which this stands in for."""

            @property
            def url(self):
                host, port = random.choice(addresses())
                return self.given.with_host(host).with_port(port).with_password(clients.password)

            @url.setter
            def url(self, given):
                self.given = given

        account = f"{quote(clients.user, '')}:{quote(clients.password, '')}"
        scheme = "amqps" if self.ca else "amqp"
        url = f"{scheme}://{account}@localhost/{quote(clients.vhost, '')}?reconnect_interval={RECONNECT_SECONDS}"
        async with await aio_pika.connect_robust(url, connection_class=Balanced, ssl_context=self.tls()) as connection:
            channel = await connection.channel()
            channel.close_callbacks.add(self.closed)
            queue = await channel.declare_queue(self.flow.queue, durable=True)
            exchange = channel.default_exchange
            if self.flow.exchange:
                exchange = await channel.declare_exchange(self.flow.exchange, "topic", durable=True)
                await queue.bind(exchange, "#")
            working = asyncio.create_task(work(channel, exchange, queue, stop))
            while not stop.is_set() and not working.done():
                await asyncio.wait([working], timeout=POLL_SECONDS)
            working.cancel()
            with suppress(asyncio.CancelledError):
                await working

    def closed(self, _channel, error):
        if isinstance(error, aiormq.AMQPChannelError) and any(error.args) and not self.is_outage(error):
            self.fail("had its channel closed", error)

    async def publishing(self, _channel, exchange, _queue, stop):
        while not stop.is_set():
            message = self.ledger.next_message(self.flow)
            with suppress(*self.INTERRUPTED):
                sent = aio_pika.Message(message.body, headers=dict(message.headers), **message.properties)
                await exchange.publish(sent, message.key, timeout=PATIENCE_SECONDS)
                self.ledger.confirm(self.flow)
            await asyncio.sleep(self.clients.publish_seconds)

    async def consuming(self, channel, _exchange, queue, _stop):
        async def take(delivery):
            given = {name: getattr(delivery, name) for name in PROPERTIES}
            given["delivery_mode"] = int(given["delivery_mode"])
            self.ledger.accepts(self.flow, Message(delivery.routing_key, delivery.body, given, dict(delivery.headers)))
            with suppress(*self.INTERRUPTED):
                await delivery.ack()

        await channel.set_qos(PREFETCH)
        await queue.consume(take)
        await asyncio.Future()


PROGRAMS = {"pika": Pika, "py-amqp": PyAmqp, "aio-pika": AioPika}
