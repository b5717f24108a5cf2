"""Clients that would notice any harm, on the member that a fault strikes and beside it. Each logs what it sees.

They use their libraries' defaults, and connect again after a failure. `python -m` runs one side's clients.
"""

import itertools
import json
import math
import os
import signal
import socket
import struct
import subprocess
import sys
import threading
import time
import uuid
from collections import Counter, defaultdict
from contextlib import ExitStack, contextmanager, nullcontext, suppress
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory

import pika

from rmqcluster.base.retry import Retry

STRUCK = "struck"
BESIDE = "beside"
CELERY = "celery"
HELD_MESSAGES = 10
BETWEEN_SECONDS = 0.05
START_SECONDS = 120.0
QUEUES = ("orders", "held", "requests", "wills")
PUBLISHERS = ("publish_orders_struck", "publish_orders_beside", "publish_news_beside", "call_struck")
PROJECT = Path(__file__).parents[2]


@dataclass(frozen=True)
class Harm:
    """What the clients have suffered. All is zero if a fault cost them only the wait."""

    disconnections: int = 0
    lost: int = 0  # confirmed messages that never arrived
    repeated: int = 0  # deliveries, and runs of a task
    refused: int = 0  # publishes
    unanswered: int = 0  # publishers and callers that still wait
    wills: int = 0


class EverydayClients:
    def __init__(self, log):
        self._log = log

    def events(self):
        """The times and values of each client's events, by its name and the event's."""
        events = defaultdict(list)
        for line in self._log.read_text().split("\n")[:-1]:
            at, client, event, value = line.split(" ", 3)
            events[client, event].append((float(at), value))
        return events

    def harm(self, seconds):
        """Wait at most so long until all publishers go on and their messages have arrived, then count."""
        began = time.monotonic()
        Retry(seconds, 0.5).until_gone(lambda: self._unanswered(began) or self._missing(began))
        events = self.events()
        totals = Counter()
        for (_, event), entries in events.items():
            totals[event] += len(entries)
        deliveries = Counter(value for (_, event), entries in events.items() if event == "got" for _, value in entries)
        wills = deliveries.pop("will", 0)
        repeated = deliveries.total() - len(deliveries)
        missing = self._missing(began)
        return Harm(totals["disconnected"], missing, repeated, totals["refused"], self._unanswered(began), wills)

    def pause(self, client, since):
        """The longest wait of a publisher between two confirms; infinite if it still waits."""
        times = [at for at, _ in self.events()[client, "confirmed"]]
        pauses = [later - earlier for earlier, later in itertools.pairwise(times) if later > since]
        return max(pauses, default=math.inf)

    def _unanswered(self, since):
        events = self.events()
        return sum(all(at < since for at, _ in events[client, "confirmed"]) for client in PUBLISHERS)

    def _missing(self, before):
        arrived = set()
        confirmed = set()
        for (_, event), entries in self.events().items():
            arrived |= {value for _, value in entries if event == "got"}
            confirmed |= {value for at, value in entries if event == "confirmed" and at < before}
        return len(confirmed - arrived)


@contextmanager
def running(urls, steer=lambda side: nullcontext(), mqtt=None, *, has_celery=False):
    """Yield the clients once all of them work.

    `urls` has a list of AMQP URLs for each side, to be tried in order. Within `steer(side)`, the first leads to that
    side's member. `mqtt` is the host and port for a struck client with a will.
    """
    with TemporaryDirectory() as place, ExitStack() as programs:
        log = Path(place, "events")
        log.touch()
        clients = EverydayClients(log)
        prefix = f"everyday-{uuid.uuid4().hex[:8]}."

        def start(side, program, awaited):
            settings = {"urls": urls[side], "log": str(log), "prefix": prefix, "mqtt": mqtt}
            programs.enter_context(_program(program, settings, Path(place, program)))
            late = Retry(START_SECONDS, 0.1).until_gone(lambda: [key for key in awaited if not clients.events()[key]])
            assert not late, f"these clients did not start: {late}\n{Path(place, program).read_text()[-2000:]}"

        with steer(STRUCK):
            _declare(urls[STRUCK][0], prefix)
            names = [client.__name__ for client in _clients(STRUCK, mqtt)]
            start(STRUCK, STRUCK, [("hold_struck", "got"), *((f"{name}_struck", "ready") for name in names)])
            if has_celery:
                start(STRUCK, CELERY, [(CELERY, "got")])
        with steer(BESIDE):
            awaited = [(f"{client.__name__}_beside", "ready") for client in _clients(BESIDE, mqtt)]
            start(BESIDE, BESIDE, [*awaited, *((name, "confirmed") for name in PUBLISHERS)])
        yield clients
    with pika.BlockingConnection([pika.URLParameters(url) for url in urls[BESIDE]]) as connection:
        channel = connection.channel()
        for name in (*QUEUES, CELERY):
            channel.queue_delete(prefix + name)
        channel.exchange_delete(f"{prefix}news")


def _declare(url, prefix):
    """The queues' leaders are on the struck member."""
    with pika.BlockingConnection(pika.URLParameters(url)) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        for name in QUEUES:
            here = {"x-queue-type": "quorum", "x-queue-leader-locator": "client-local"}
            channel.queue_declare(prefix + name, durable=True, arguments=here)
        channel.exchange_declare(f"{prefix}news", "fanout", durable=True)
        channel.queue_bind(f"{prefix}wills", "amq.topic", f"{prefix}will")
        for number in range(HELD_MESSAGES):
            channel.basic_publish("", f"{prefix}held", f"held-{number}".encode())


@contextmanager
def _program(name, settings, output):
    argv = [sys.executable, "-m", __name__, name]
    environment = {**os.environ, "SETTINGS": json.dumps(settings), "C_FORCE_ROOT": "1"}
    with (
        output.open("w") as file,
        subprocess.Popen(argv, env=environment, cwd=PROJECT, stdout=file, stderr=file, process_group=0) as process,
    ):
        try:
            yield
        finally:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)


# What runs in the clients' processes


class Client:
    def __init__(self, name, settings):
        self.name = name
        self.settings = settings
        self.prefix = settings["prefix"]
        self.bodies = (f"{name}-{number}" for number in itertools.count())
        self._log = os.open(settings["log"], os.O_WRONLY | os.O_APPEND)

    def note(self, event, value="-"):
        os.write(self._log, f"{time.monotonic()} {self.name} {event} {value}\n".encode())

    def run(self, work):
        for url in itertools.cycle(self.settings["urls"]):
            with suppress(pika.exceptions.AMQPError, OSError):
                channel = pika.BlockingConnection(pika.URLParameters(url)).channel()
                try:
                    work(self, channel)
                finally:
                    self.note("disconnected", repr(sys.exception()))
            time.sleep(BETWEEN_SECONDS)

    def publish(self, channel, exchange, key):
        channel.confirm_delivery()
        self.note("ready")
        for body in self.bodies:
            try:
                channel.basic_publish(exchange, key, body.encode())
                self.note("confirmed", body)
            except pika.exceptions.NackError:
                self.note("refused", body)
            channel.connection.sleep(BETWEEN_SECONDS)

    def consume(self, channel, queues, *, acknowledges=True):
        def receive(_channel, delivery, _properties, body):
            self.note("got", body.decode())
            if acknowledges:
                channel.basic_ack(delivery.delivery_tag)

        channel.basic_qos(prefetch_count=HELD_MESSAGES)
        for queue in queues:
            channel.basic_consume(queue, receive)
        self.note("ready")
        channel.start_consuming()


def publish_orders(client, channel):
    client.publish(channel, "", f"{client.prefix}orders")


def publish_news(client, channel):
    client.publish(channel, f"{client.prefix}news", "")


def take_orders(client, channel):
    client.consume(channel, [f"{client.prefix}orders", f"{client.prefix}wills"])


def hold(client, channel):
    """The struck one starts first, and so gets all messages. The other gets them only if they are taken from it."""
    client.consume(channel, [f"{client.prefix}held"], acknowledges=False)


def subscribe(client, channel):
    queue = channel.queue_declare("", exclusive=True).method.queue
    channel.queue_bind(queue, f"{client.prefix}news")
    client.consume(channel, [queue])


def call(client, channel):
    queue = channel.queue_declare("", exclusive=True).method.queue
    replies = channel.consume(queue, auto_ack=True)
    client.note("ready")
    for body in client.bodies:
        channel.basic_publish("", f"{client.prefix}requests", body.encode(), pika.BasicProperties(reply_to=queue))
        client.note("confirmed", next(replies)[2].decode())
        channel.connection.sleep(BETWEEN_SECONDS)


def reply(client, channel):
    def answer(_channel, delivery, properties, body):
        client.note("got", body.decode())
        channel.basic_publish("", properties.reply_to, body)
        channel.basic_ack(delivery.delivery_tag)

    channel.basic_consume(f"{client.prefix}requests", answer)
    client.note("ready")
    channel.start_consuming()


def leave_will(client):
    """Stay connected with MQTT 3.1.1, with a last will and without keepalives."""
    login = pika.URLParameters(client.settings["urls"][0])
    user = f"{login.virtual_host}:{login.credentials.username}"
    topic = f"{client.prefix}will".replace(".", "/")
    fields = ("MQTT", client.prefix, topic, "will", user, login.credentials.password)
    protocol, *payload = (struct.pack("!H", len(field)) + field.encode() for field in fields)
    packet = protocol + b"\x04\xc6\x00\x00" + b"".join(payload)
    with socket.create_connection(tuple(client.settings["mqtt"])) as connection:
        connection.sendall(bytes([0x10, len(packet) % 128 | 128, len(packet) // 128]) + packet)
        assert connection.recv(4) == b"\x20\x02\x00\x00"
        client.note("ready")
        with suppress(OSError):
            connection.recv(1)
        client.note("disconnected")


def _clients(side, mqtt):
    if side == BESIDE:
        return [publish_orders, publish_news, take_orders, hold, reply]
    return [publish_orders, hold, subscribe, call, *([leave_will] if mqtt else [])]


def _run_celery(settings):
    """One worker, with one task that outlasts the fault and is acknowledged only at its end."""
    from celery import Celery, bootsteps

    client = Client(CELERY, settings)
    app = Celery(CELERY, broker=";".join(settings["urls"]))
    app.conf.update(task_default_queue=client.prefix + CELERY, task_default_queue_type="quorum", task_acks_late=True)

    @app.task(name="long")
    def long_task():
        client.note("got", "task")
        time.sleep(3600)

    class NoteDisconnection(bootsteps.StartStopStep):
        def stop(self, consumer):
            client.note("disconnected")

    app.steps["consumer"].add(NoteDisconnection)
    long_task.delay()
    app.worker_main(["worker", "--concurrency", "2", "--hostname", client.prefix])


def _main(side, settings):
    if side == CELERY:
        _run_celery(settings)
        return
    for work in _clients(side, settings["mqtt"]):
        client = Client(f"{work.__name__}_{side}", settings)
        target, argument = (leave_will, client) if work is leave_will else (client.run, work)
        threading.Thread(target=target, args=(argument,)).start()


if __name__ == "__main__":
    _main(sys.argv[1], json.loads(os.environ["SETTINGS"]))
