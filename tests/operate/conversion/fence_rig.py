"""A real member with the plugins for other protocols, and its vhosts as applications see them."""

import itertools
import subprocess
import sys
from contextlib import contextmanager, suppress

import pika

from rmqcluster.access.session import Session
from rmqcluster.base.config.load import load
from rmqcluster.base.config.settings import Secret
from rmqcluster.broker.http import ManagementClient, api_path
from rmqcluster.broker.node.broker_code import MODULES
from rmqcluster.broker.node.remote import Remote
from rmqcluster.broker.version import find_scripts
from rmqcluster.cluster.core.queues.helpers import JOURNAL
from rmqcluster.deploy.demo import layout, tcp_ports
from rmqcluster.deploy.demo.state import HOST
from rmqcluster.operate.conversion.survey import steps_on
from tests.support.common import PATIENCE_SECONDS

USER = "shopper"
NUMBERS = itertools.count()
LISTENERS = {
    "mqtt": "mqtt.listeners.tcp.1 = {host}:{port}",
    "stomp": "stomp.listeners.tcp.1 = {host}:{port}",
    "web_mqtt": "web_mqtt.tcp.ip = {host}\nweb_mqtt.tcp.port = {port}",
    "web_stomp": "web_stomp.tcp.ip = {host}\nweb_stomp.tcp.port = {port}",
}


class Member:
    def __init__(self, cluster):
        self.cluster, self.node = cluster, cluster.demo.node(1)
        self.ports = dict(zip(LISTENERS, tcp_ports.free_ports(len(LISTENERS)), strict=True))
        home = layout.make_directory(cluster.demo.node_directory(1), cluster.owner)
        layout.make_directory(home / "conf.d", cluster.owner)
        lines = [line.format(host=HOST, port=self.ports[name]) for name, line in LISTENERS.items()]
        lines.append("deprecated_features.permit.global_qos = true")
        layout.write(home / "conf.d" / "70-protocols.conf", "\n".join([*lines, ""]), cluster.owner)
        names = ",".join(f"rabbitmq_{name}" for name in (*LISTENERS, "management", "shovel", "amqp1_0"))
        self._plugins = {"RABBITMQ_ENABLED_PLUGINS_FILE": str(layout.write(home / "all", f"[{names}].", cluster.owner))}
        cluster.redis_start()
        self.start()
        self.version = find_scripts(cluster.environment(1)).version
        self.settings = load(cluster.environment(1), None, role="client")
        self.admin = ManagementClient(f"{HOST}:{self.node.management_port}", "admin", Secret(cluster.secret("admin")))
        self.admin.send("PUT", api_path("users", USER), {"password": USER, "tags": ""})

    def start(self):
        self.cluster.start(1, extra=self._plugins)
        self.cluster.await_members()

    def evaluate(self, statements):
        """The value of the last one, as text."""
        code = f'base64:encode(rabbit_json:encode(list_to_binary(io_lib:format("~0p", [begin {statements} end])))).'
        remote = Remote(self.settings, self.cluster.environment(1), [])
        return remote.evaluate(self.settings.node, self.settings.cookie, MODULES.renamed(code), PATIENCE_SECONDS)

    def steps(self, run):
        session = Session()
        vars(session)["settings"] = self.settings
        return steps_on(session, session.store.snapshot(), run)

    def status(self):
        return self.cluster.cli(1, "status").stdout

    def journal(self):
        return [row["value"] for row in self.admin.rows("/api/global-parameters") if row["name"] == JOURNAL]


class Shop:
    """A vhost, as an application sees it."""

    def __init__(self, member):
        self.member, self.vhost = member, f"shop{next(NUMBERS)}"
        member.admin.send("PUT", api_path("vhosts", self.vhost), {})
        rights = dict.fromkeys(("configure", "write", "read"), ".*")
        member.admin.send("PUT", api_path("permissions", self.vhost, USER), rights)
        self.uri = f"amqp://{USER}:{USER}@/{self.vhost}"

    @contextmanager
    def channel(self):
        login = pika.PlainCredentials(USER, USER)
        connection = pika.BlockingConnection(
            pika.ConnectionParameters(HOST, self.member.node.amqp_port, self.vhost, login)
        )
        try:
            yield connection.channel()
        finally:
            with suppress(pika.exceptions.AMQPError):
                connection.close()

    def fill(self, queue, count, arguments=None, expiration=None):
        with self.channel() as channel:
            channel.queue_declare(queue, durable=True, arguments=arguments)
            properties = pika.BasicProperties(delivery_mode=2, expiration=expiration)
            for number in range(count):
                channel.basic_publish("", queue, b"%d" % number, properties)

    def count(self, queue):
        with self.channel() as channel:
            return channel.queue_declare(queue, passive=True).method.message_count

    def take(self, queue):
        """Without duplicates."""
        total = self.count(queue)
        with self.channel() as channel:
            deliveries = channel.consume(queue, auto_ack=True, inactivity_timeout=PATIENCE_SECONDS)
            return list(dict.fromkeys(int(next(deliveries)[2]) for _ in range(total)))

    def types(self):
        rows = self.member.admin.rows(api_path("queues", self.vhost) + "?disable_stats=true")
        return {row["name"]: row["type"] for row in rows}

    def convert(self, *words):
        return self.member.cluster.asked(1, "convert", "--vhost", self.vhost, *words)

    def kill_convert_at(self, words, queue):
        argv = [sys.executable, "-m", "rmqcluster", "convert", "--vhost", self.vhost, queue, "--yes"]
        environment = self.member.cluster.environment(1)
        with subprocess.Popen(argv, env=environment, stdout=subprocess.PIPE, text=True) as command:
            is_reached = any(words in line for line in command.stdout)
            command.kill()
        assert is_reached
