"""A broker with the exchange plugins, and a virtual host for each test."""

import itertools
import json
from contextlib import suppress

import pika
import pytest

from rmqcluster.base.config.settings import Secret
from rmqcluster.broker.http import ManagementClient, api_path
from rmqcluster.broker.node.broker_code import MODULES
from tests.support.clusters.cluster import Cluster

PLUGINS = [f"rabbitmq_{name}_exchange" for name in ("consistent_hash", "recent_history", "jms_topic", "random")]
KEYS = [f"key-{number}" for number in range(60)]
NUMBERS = itertools.count()


class Vhost:
    def __init__(self, member):
        self.member, self.name = member, f"routing{next(NUMBERS)}"
        port = member.demo.node(1).management_port
        self.api = ManagementClient(f"127.0.0.1:{port}", "admin", Secret(member.secret("admin")))
        self.api.send("PUT", "/api/users/shop", {"password": "shop", "tags": ""})
        self.api.send("PUT", api_path("vhosts", self.name), {})
        rights = dict.fromkeys(("configure", "write", "read"), ".*")
        self.api.send("PUT", api_path("permissions", self.name, "shop"), rights)
        self.version = self.api.get("/api/overview")["rabbitmq_version"]
        self.connect()

    def connect(self):
        login, port = pika.PlainCredentials("shop", "shop"), self.member.demo.node(1).amqp_port
        self.channel = pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", port, self.name, login)).channel()
        self.channel.confirm_delivery()

    def disconnect(self):
        with suppress(pika.exceptions.AMQPError):  # the broker may have closed it
            self.channel.connection.close()

    def bind(self, exchange, kind, *queues, key="", **options):
        self.channel.exchange_declare(exchange, kind, durable=True, **options)
        for queue in queues:
            self.channel.queue_declare(queue, durable=True)
            self.channel.queue_bind(queue, exchange, key)

    def take(self, queue):
        return [body.decode() for *_, body in iter(lambda: self.channel.basic_get(queue, True), (None, None, None))]

    def routes(self, exchange, queues):
        for key in KEYS:
            self.channel.basic_publish(exchange, key, key)
        return {queue: self.take(queue) for queue in queues}

    def plan(self, *words):
        return json.loads(self.member.cli(1, "convert", "--vhost", self.name, "--plan", "--json", *words).stdout)

    def convert(self, *words):
        self.disconnect()
        said = self.member.ask(1, "convert", "--vhost", self.name, "--yes", "--json", *words)
        self.connect()
        return json.loads(said)["plan"]

    def evaluate(self, code):
        names = f'R = fun(Kind, Name) -> rabbit_misc:r(<<"{self.name}">>, Kind, list_to_binary(Name)) end'
        return self.member.ctl(1, "eval", f"{names}, {MODULES.renamed(code)}.")


@pytest.fixture(scope="module")
def member(needs_broker):
    cluster = Cluster.formed(1)
    try:
        cluster.ctl(1, "enable", *PLUGINS, "rabbitmq_sharding", tool="rabbitmq-plugins")
        yield cluster
    finally:
        cluster.close()


@pytest.fixture
def vhost(member):
    made = Vhost(member)
    yield made
    made.disconnect()
    made.api.send("DELETE", api_path("vhosts", made.name))
