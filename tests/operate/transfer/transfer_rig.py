"""Messages with every kind of header, and a virtual host to try them in."""

import os
import struct
from contextlib import closing, suppress

import pika

from rmqcluster.base.config.settings import Secret
from rmqcluster.broker.http import ManagementClient, api_path
from rmqcluster.cli.main import run
from rmqcluster.client import Server, Servers
from rmqcluster.cluster.core.versions import is_older
from rmqcluster.operate.messages.room import MemberRooms
from rmqcluster.operate.transfer.content import RawMessage, join_field, join_properties
from rmqcluster.operate.transfer.link import RawLink
from rmqcluster.operate.transfer.mover import Mover
from tests.support.common import PATIENCE_SECONDS, wait_until

NO_LIMIT = {"x-delivery-limit": 10**9}
QUORUM = {"x-queue-type": "quorum", **NO_LIMIT}
NESTED = join_field(b"z", b"f", struct.pack(">f", 0.1)) + join_field(b"\xff", b"A", join_field(None, b"u", b"\0\7"))
HEADERS = b"".join(
    join_field(*field)
    for field in [  # sorted, as the broker delivers them
        (b"CC", b"A", join_field(None, b"S", b"bystander")),
        (b"bool", b"t", b"\1"),
        (b"bytes", b"x", b"\0\xff"),
        (b"decimal", b"D", struct.pack(">BI", 2, 1990)),
        (b"double", b"d", struct.pack(">d", 1 / 3)),
        (b"int16", b"s", b"\xff\xfe"),
        (b"int32", b"I", b"\0\0\0\1"),
        (b"int64", b"l", b"\0" * 7 + b"\1"),
        (b"int8", b"b", b"\x80"),
        (b"latin", b"S", b"caf\xe9"),
        (b"table", b"F", NESTED),
        (b"time", b"T", (2**40).to_bytes(8)),
        (b"uint32", b"i", b"\xff" * 4),
        (b"uint8", b"B", b"\xff"),
        (b"void", b"V", b""),
    ]
)
PROPERTIES = {"headers": HEADERS, "delivery_mode": b"\2", "priority": b"\3", "expiration": b"3600000"}
PROPERTIES |= {"user_id": b"tester", "timestamp": (1700000000).to_bytes(8), "message_id": "größe".encode()}
ODD = [
    RawMessage(b"", b"some.key", join_properties(PROPERTIES), bytes(range(256)) * 1200),
    RawMessage(b"", b"", join_properties({"delivery_mode": b"\1"}), b""),
    RawMessage(b"", b"bystander", join_properties({"delivery_mode": b"\2"}), b"\x1b[2Jtext\n\xe2\x80\xae"),
]


def numbered(count, size=0):
    properties = join_properties({"delivery_mode": b"\2"})
    return (RawMessage(b"", b"key", properties, (b"%d" % number).ljust(size)) for number in range(count))


def essence(messages):
    return [(message.routing_key, message.properties, bytes(message.body)) for message in messages]


class Place:
    def __init__(self, cluster, vhost, monkeypatch, capsys):
        self.cluster, self.vhost, self._capsys = cluster, vhost, capsys
        node = cluster.demo.node(1)
        self.admin = ManagementClient(f"127.0.0.1:{node.management_port}", "admin", Secret(cluster.secret("admin")))
        self.admin.send("PUT", "/api/users/tester", {"password": "tester", "tags": ""})
        self.add_vhost(vhost)
        self.servers = Servers([Server("127.0.0.1", node.amqp_port, "tester", "tester", vhost)])
        self._open()
        for name in [name for name in os.environ if name.startswith(("RMQCLUSTER_", "RABBITMQ_", "MQ_", "REDIS_"))]:
            monkeypatch.delenv(name)
        for name, value in cluster.environment(1).items():
            monkeypatch.setenv(name, value)

    def _open(self):
        self.connection = self.connect()
        self.channel = self.connection.channel()
        self.channel.confirm_delivery()
        self.mover = Mover(self.servers)

    def reconnect(self):
        """After a conversion has disconnected the clients."""
        self.mover.close()
        with suppress(pika.exceptions.AMQPError):
            self.connection.close()
        self._open()

    def is_older(self, release):
        return is_older(self.admin.get("/api/overview")["rabbitmq_version"], release)

    def add_vhost(self, vhost):
        self.admin.send("PUT", api_path("vhosts", vhost), {})
        rights = dict.fromkeys(("configure", "write", "read"), ".*")
        self.admin.send("PUT", api_path("permissions", vhost, "tester"), rights)
        self.admin.send("DELETE", api_path("permissions", vhost, "admin"))

    def account(self, user, *, read, write):
        self.admin.send("PUT", api_path("users", user), {"password": user, "tags": ""})
        rights = {"configure": "", "read": read, "write": write}
        self.admin.send("PUT", api_path("permissions", self.vhost, user), rights)

    def connect(self, vhost=None, user="tester"):
        login = pika.PlainCredentials(user, user)
        port = self.cluster.demo.node(1).amqp_port
        return pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", port, vhost or self.vhost, login))

    def close(self):
        self.mover.close()
        self.connection.close()
        self.admin.send("DELETE", api_path("vhosts", self.vhost))
        # The account of a command that a test has killed is too young for the next test's commands to remove.
        for row in self.admin.rows("/api/users"):
            if row["name"].startswith("rmqcluster-mover"):
                self.admin.send("DELETE", api_path("users", row["name"]))

    def queue(self, name, arguments=None, messages=(), **options):
        self.channel.queue_declare(name, durable=True, arguments=arguments, **options)
        self.mover.put(name, messages)

    def policy(self, definition, pattern=".*", kind="all"):
        row = {"pattern": pattern, "definition": definition, "apply-to": kind}
        self.admin.send("PUT", api_path("policies", self.vhost, "p"), row)

    def count(self, queue):
        return self.channel.queue_declare(queue, passive=True).method.message_count

    def await_count(self, queue, count):
        wait_until(lambda: self.count(queue) == count, PATIENCE_SECONDS, f"{count} messages in {queue}")

    def await_room(self):
        """Waits until the management API has forgotten a test's limit or reading, which would stop the next move.

        Its figures are seconds old, so they may show room now and the test's shortage only afterwards.
        """
        uptime = int(self.cluster.ctl(1, "eval", "element(1, erlang:statistics(wall_clock))."))

        def shows_room():
            is_newer = self.admin.rows("/api/nodes?columns=uptime")[0].get("uptime", 0) > uptime
            return is_newer and all((member.spare_disk or 0) > 0 for member in MemberRooms(self.admin)())

        wait_until(shows_room, PATIENCE_SECONDS, "the statistics show room again")

    def numbers(self, queue):
        """Takes them out, with pika."""
        total, numbers = self.count(queue), []
        with closing(self.connection.channel()) as channel:
            for _, (_, _, body) in zip(range(total), channel.consume(queue, auto_ack=True), strict=False):
                numbers.append(int(body))
        return numbers

    def as_delivered(self, queue):
        """Takes them out, with nothing that the broker has added left out."""
        with closing(RawLink(self.servers, "test")) as link:
            channel = link.open_channel()
            while not isinstance(link.call(channel, pika.spec.Basic.Get(0, queue, True)), pika.spec.Basic.GetEmpty):
                pass
            return [delivery.message for delivery in link.deliveries]

    def run(self, *words):
        """The exit code and all output of `rmqcluster messages …`, as typed on a plain host."""
        self._capsys.readouterr()
        code = run(["messages", *words])
        said = self._capsys.readouterr()
        return code, said.out + said.err

    def result(self, *words):
        """As `run`, without the notes."""
        code, said = self.run(*words)
        return code, "".join(line for line in said.splitlines(keepends=True) if not line.startswith("note: "))

    def leftovers(self):
        rows = self.admin.rows("/api/users") + self.admin.rows("/api/exchanges?disable_stats=true")
        return [row["name"] for row in rows if row["name"].startswith(("rmqcluster-mover", "rmqcluster.mover"))]
