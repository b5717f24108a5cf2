"""Ordinary pika applications that make the mistakes which warnings are for, and others that do normal work.

A program is a generator: it gets a channel, and yields how long to sleep. It has an account and a connection of its
own name, and starts over when its connection is lost.
"""

import http.client
import itertools
import threading
import time
from contextlib import ExitStack, suppress

import pika
from pika.exceptions import AMQPError

from rmqcluster.client import Server, Servers
from rmqcluster.deploy.demo.state import HOST
from tests.support import lived_in

VHOST, PASSWORD = "store", "canary-of-the-store"
PERSISTENT = pika.BasicProperties(delivery_mode=2)
DIRECT_REPLY = pika.BasicProperties(reply_to="amq.rabbitmq.reply-to")


class Applications:
    def __init__(self, demo, number=1, vhost=VHOST):
        self.member, self.vhost = demo.node(number), vhost
        admin = Server(HOST, self.member.amqp_port, "admin", demo.secret_file("admin").read_text().strip(), vhost)
        self.api = lived_in.LivedIn(
            lambda: Servers([admin]), lambda: http.client.HTTPConnection(HOST, self.member.management_port, timeout=60)
        ).api
        self.api("PUT", f"vhosts/{vhost}", {"description": "made by hand"})
        self.rounds, self._running = {}, {}

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.stop(*self._running)

    def add_account(self, name):
        self.api("PUT", f"users/{name}", {"password": PASSWORD, "tags": ""})
        self.api("PUT", f"permissions/{self.vhost}/{name}", dict.fromkeys(("configure", "write", "read"), ".*"))

    def connect(self, name, password=PASSWORD):
        login, about = pika.PlainCredentials(name, password), {"connection_name": f"{name}-1"}
        return pika.BlockingConnection(
            pika.ConnectionParameters(
                HOST,
                self.member.amqp_port,
                self.vhost,
                login,
                heartbeat=0,
                blocked_connection_timeout=5,
                client_properties=about,
            )
        )

    def start(self, name, program, *arguments, **options):
        self.add_account(name)
        stopping, self.rounds[name] = threading.Event(), 0

        def run():
            while not stopping.is_set():
                with suppress(AMQPError), self.connect(name) as connection:
                    due = time.monotonic()
                    for seconds in program(connection.channel(), *arguments, **options):
                        self.rounds[name] += 1
                        due = max(due + seconds, time.monotonic() - 1)
                        connection.process_data_events(0)
                        while not stopping.is_set() and (left := due - time.monotonic()) > 0:
                            connection.sleep(min(left, 0.5))
                        if stopping.is_set():
                            break
                stopping.wait(0.2)

        self._running[name] = (threading.Thread(target=run, name=name, daemon=True), stopping)
        self._running[name][0].start()

    def stop(self, *names):
        for name in names:
            self._running[name][1].set()
        for name in names:
            self._running.pop(name)[0].join(30)

    def declare(self, queue, kind="quorum", messages=0, **arguments):
        """A classic queue is on the member that the programs connect to."""
        given = {f"x-{key.replace('_', '-')}": value for key, value in arguments.items()} | {"x-queue-type": kind}
        if kind == "classic" and not self.api("GET", "overview?disable_stats=true")["rabbitmq_version"].startswith(
            "3."
        ):
            given["x-queue-leader-locator"] = "client-local"
        self.add_account("setup")
        with self.connect("setup") as connection:
            channel = connection.channel()
            channel.confirm_delivery()
            channel.queue_declare(queue, durable=True, arguments=given)
            for _ in range(messages):
                channel.basic_publish("", queue, b"poison", PERSISTENT)

    def exchange(self, name, queue=None):
        self.api("PUT", f"exchanges/{self.vhost}/{name}", {"type": "topic", "durable": True})
        if queue:
            self.api("POST", f"bindings/{self.vhost}/e/{name}/q/{queue}", {"routing_key": "right"})


def idles():
    return itertools.repeat(1.0)


def publishes(channel, key, rate, *, exchange="", body=b"work", expiration=None, until=float("inf")):
    properties = pika.BasicProperties(delivery_mode=2, expiration=expiration)
    while time.monotonic() < until:
        channel.basic_publish(exchange, key, body, properties)
        yield 1 / rate
    yield from idles()


def consumes(channel, queue, seconds=0.0, *, prefetch=10, fails=lambda method, body: False):
    """It requeues what `fails`."""
    channel.basic_qos(prefetch_count=prefetch)
    for method, _, body in channel.consume(queue, inactivity_timeout=0.2):
        yield seconds if method else 0
        if method and fails(method, body):
            channel.basic_reject(method.delivery_tag, requeue=True)
        elif method:
            channel.basic_ack(method.delivery_tag)


def is_poison(_method, body):
    return body == b"poison"


def never_acknowledges(channel, queue, prefetch=5):
    channel.basic_qos(prefetch_count=prefetch)
    channel.basic_consume(queue, lambda *_: None)
    yield from idles()


def publishes_once(channel, key, exchange=""):
    channel.basic_publish(exchange, key, b"work")
    yield 0


def calls(channel, queue):
    channel.basic_consume(DIRECT_REPLY.reply_to, lambda *_: None, auto_ack=True)
    while True:
        channel.basic_publish("", queue, b"question", DIRECT_REPLY)
        yield 0.5


def replies(channel, queue):
    for method, properties, _ in channel.consume(queue, auto_ack=True, inactivity_timeout=0.2):
        if method:
            channel.basic_publish("", properties.reply_to, b"answer")
        yield 0


def opens_channels(channel, rate, most=2000):
    opened = []
    while len(opened) < most:
        opened.append(channel.connection.channel())
        yield 1 / rate
    yield from idles()


def opens_connections(_channel, connect, count):
    with suppress(AMQPError), ExitStack() as opened:
        for _ in range(count):
            opened.enter_context(connect())
            yield 0
        yield from idles()


def make_mistakes(apps):
    """Starts them all. Returns the account that each warning has to name, by its kind and subject."""
    apps.declare("orders")
    apps.start("checkout", publishes, "orders", 20)
    apps.start("billing", consumes, "orders", 0.2)
    apps.declare("mail", "classic", dead_letter_exchange="nowhere")
    apps.start("newsletter", publishes, "mail", 10)
    for queue, kind, account in (("reports", "quorum", "reporter"), ("thumbnails", "classic", "resizer")):
        apps.declare(queue, kind, 8)
        apps.start(account, never_acknowledges, queue)
    apps.declare("payments", messages=1, delivery_limit=1_000_000_000)
    apps.start("till", publishes, "payments", 10)
    apps.start("payer", consumes, "payments", 0.05, fails=is_poison)
    apps.declare("imports", "classic", 1)
    apps.start("importer", consumes, "imports", 0.1, fails=is_poison)
    apps.declare("audit")
    apps.exchange("events", "audit")
    apps.start("typist", publishes, "wrong", 5, exchange="events")
    apps.start("misspeller", publishes, "odrers", 2)
    apps.declare("webhooks", delivery_limit=3)
    apps.start("caller", publishes, "webhooks", 1, body=b"poison")
    apps.start("sender", consumes, "webhooks", fails=is_poison)
    apps.start("leaker", opens_channels, 1)
    apps.exchange("clicks", "audit")
    apps.api("DELETE", f"bindings/{apps.vhost}/e/clicks/q/audit/right")
    apps.start("script", publishes_once, "right", "clicks")
    apps.add_account("pool")
    apps.api("PUT", "user-limits/pool/max-connections", {"value": 20})
    apps.start("pool", opens_connections, lambda: apps.connect("pool"), 17)
    return {
        ("backlog", "orders"): "checkout",
        ("backlog", "mail"): "newsletter",
        ("unacknowledged", "reports"): "reporter",
        ("unacknowledged", "thumbnails"): "resizer",
        ("redelivery", "payments"): "payer",
        ("redelivery", "imports"): "importer",
        ("dropped", "events"): "typist",
        ("dropped", ""): "misspeller",
        ("dropped", "clicks"): "script",
        ("dropped", "webhooks"): "sender",
        ("connections", "leaker"): "leaker",
        ("connections", "script"): "script",
        ("connections", "pool"): "pool",
    }


def tries(channel, request):
    yield 1.0  # or it would also be named for its churn
    request(channel)


def get_refused(apps):
    """Starts them all. Returns words that each warning has to have, by its subject. Transient queues must be denied."""

    def consume_with_global_qos(channel):
        channel.basic_qos(prefetch_count=1, global_qos=True)
        channel.basic_consume("größe ✓", print)

    def owns(channel):
        channel.queue_declare("lock", exclusive=True)
        yield from idles()

    apps.declare("größe ✓")
    apps.start("owner", owns)
    requests = {
        "stranger": lambda channel: channel.queue_declare("private", durable=True),
        "twin": lambda channel: channel.queue_declare("lock", exclusive=True),
        "redeclarer": lambda channel: channel.exchange_declare("amq.topic", "fanout", durable=True),
        "celery": consume_with_global_qos,
        "nest": lambda channel: channel.queue_declare("transient", arguments={"x-queue-type": "classic"}),
        "outdated": lambda _: apps.connect("outdated", "canary-that-is-wrong"),
        "swapper": lambda _: apps.connect(PASSWORD, "swapper"),
        "prober": lambda channel: channel.queue_declare("absent", passive=True),
    }
    for account, request in requests.items():
        apps.start(account, tries, request)
    apps.api("PUT", f"permissions/{apps.vhost}/stranger", dict.fromkeys(("configure", "write", "read"), "^$"))
    return {
        "stranger": ("403", "'private'", "stranger-1", "vhost of its own"),
        "twin": ("405", "'lock'", "own queue name"),
        "redeclarer": ("406", "'fanout'", "passively"),
        "celery": ("540", "says: queue 'größe ✓'", "celery-1", "global_qos = false"),
        "nest": ("541", "transient_nonexcl_queues", "RMQCLUSTER_TRANSIENT_QUEUES"),
        "outdated": ("invalid credentials", "present password"),
        "unknown logins": ("no account",),
    }


def link(apps, password):
    """A shovel and a federated exchange, both from this cluster itself. It needs their plugins."""
    apps.add_account("courier")
    uri = f"amqp://courier:{password}@{HOST}:{apps.member.amqp_port}/{apps.vhost}"
    for name in ("outbox", "inbox"):
        apps.declare(name)
        apps.exchange(name)
    shovel = {"src-uri": uri, "src-queue": "outbox", "dest-uri": uri, "dest-queue": "inbox"}
    apps.api("PUT", f"parameters/shovel/{apps.vhost}/to-partner", {"value": shovel})
    upstream = {"uri": uri, "exchange": "outbox"}
    apps.api("PUT", f"parameters/federation-upstream/{apps.vhost}/partner", {"value": upstream})
    policy = {"pattern": "^inbox$", "apply-to": "exchanges", "definition": {"federation-upstream": "partner"}}
    apps.api("PUT", f"policies/{apps.vhost}/federated", policy)


def work_normally(apps, minute=60.0):
    """What looks like those mistakes, and is none. It is worked off within 30 of these minutes."""
    apps.declare("batch")
    apps.start("nightly", publishes, "batch", 30, body=bytes(2000), until=time.monotonic() + 10 * minute)
    apps.start("cruncher", consumes, "batch", 1 / 12)
    apps.declare("delay", message_ttl=3_600_000, dead_letter_exchange="")
    apps.start("delayer", publishes, "delay", 5)
    for kind in ("quorum", "classic"):
        apps.declare(f"retry.{kind}", kind, dead_letter_exchange="")
        apps.start(f"retrier-{kind}", publishes, f"retry.{kind}", 5, expiration="3600000")
        apps.declare(f"videos.{kind}", kind, 6)
        apps.start(f"encoder-{kind}", consumes, f"videos.{kind}", 10 * minute, prefetch=2)
        apps.declare(f"flaky.{kind}", kind)
        apps.start(f"source-{kind}", publishes, f"flaky.{kind}", 3)
        apps.start(f"second-try-{kind}", consumes, f"flaky.{kind}", fails=lambda method, _: not method.redelivered)
    apps.declare("dead", messages=7)
    apps.declare("log", "stream", max_length_bytes=20_000_000, stream_max_segment_size_bytes=5_000_000)
    apps.start("logger", publishes, "log", 10, body=bytes(20_000))
    for overflow in ("drop-head", "reject-publish"):
        apps.declare(overflow, max_length=150, overflow=overflow)
        apps.start(f"sensor-{overflow}", publishes, overflow, 5)
    apps.exchange("announcements")
    apps.start("announcer", publishes, "news", 5, exchange="announcements")
    apps.declare("prices")
    apps.start("asker", calls, "prices")
    apps.start("answerer", replies, "prices")
    apps.declare("uploads")
    apps.start("uploader", publishes, "uploads", 10, body=bytes(100_000))
    apps.start("archiver", consumes, "uploads")
    apps.start("fleet", opens_connections, lambda: apps.connect("fleet"), 150)
