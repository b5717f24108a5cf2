"""What a cluster holds after some weeks of use, none of it from the definitions file.

home = LivedIn(servers, management)   # both are asked again at each use: ports and passwords change
home.move_in()
...                                   # restart, upgrade, scale, rotate
home.assert_intact()
"""

import json
from contextlib import closing, contextmanager
from urllib.parse import quote

import pika

from rmqcluster.base.timed_http import login
from tests.support.common import PATIENCE_SECONDS, wait_until

PLUGIN = "rabbitmq_shovel"
PLUGINS = f"[rabbitmq_management,{PLUGIN}].\n"
VHOST, USER, PASSWORD = "shop", "ada", "made by hand"
EVERYTHING = {"configure": ".*", "write": ".*", "read": ".*"}
QUORUM, CLASSIC = {"x-queue-type": "quorum"}, {"x-queue-type": "classic"}
IDLE = [f"idle.{number}" for number in range(12)]
WORKED = 400  # messages that each idle queue once had
WAITING = {"backlog": 5000, "mail": 300, "invoices": 50, "events": 200}
QUEUES = dict.fromkeys([*IDLE, "backlog", "shovel.in", "shovel.out"], QUORUM)
QUEUES |= {"mail": CLASSIC, "invoices": {}, "events": {"x-queue-type": "stream"}}
POLICY = {"pattern": ".*", "apply-to": "queues", "definition": {"max-length-bytes": 10**9}}
SHOVEL = {"src-uri": f"amqp:///{VHOST}", "src-queue": "shovel.in", "dest-uri": f"amqp:///{VHOST}"}
SHOVEL |= {"dest-queue": "shovel.out"}
PERSISTENT = pika.BasicProperties(delivery_mode=2)


class LivedIn:
    def __init__(self, servers, management):
        """`servers()` are an administrator's; `management()` connects to a management API."""
        self._servers, self._management = servers, management

    def move_in(self):
        self.api("PUT", f"vhosts/{VHOST}", {"description": "made by hand"})
        self.api("PUT", f"users/{USER}", {"password": PASSWORD, "tags": ""})
        self.api("PUT", f"permissions/{VHOST}/{USER}", EVERYTHING)
        for vhost in (VHOST, quote("/fog", "")):
            self.api("PUT", f"policies/{vhost}/everything", POLICY)
        with self.channel() as channel:
            for name, arguments in QUEUES.items():
                channel.queue_declare(name, durable=True, arguments=arguments)
            channel.exchange_declare("front", "fanout", durable=True)
            channel.exchange_declare("inner", "topic", durable=True, internal=True)
            channel.exchange_bind("inner", "front")
            channel.queue_bind("shovel.in", "inner", "order.#")
            for name, count in (dict.fromkeys(IDLE, WORKED) | WAITING).items():
                _publish(channel, name, count)
            for name in IDLE:
                assert _consume(channel, name, WORKED) == _bodies(WORKED)
        self.api("PUT", f"parameters/shovel/{VHOST}/orders", {"value": SHOVEL})
        self.assert_routes()

    def assert_intact(self):
        """Takes the waiting messages, and puts them back."""
        self.assert_routes()
        with self.channel() as channel:
            for name, count in WAITING.items():
                assert _consume(channel, name, count) == _bodies(count), name
                if name != "events":
                    _publish(channel, name, count)

    def assert_waiting(self):
        """Only counts the waiting messages, so that they stay as old as they are."""
        self.assert_routes()
        expected = {name: count for name, count in WAITING.items() if name != "events"}  # a stream gives no count
        with self.channel() as channel:
            counts = {name: channel.queue_declare(name, passive=True).method.message_count for name in expected}
        assert counts == expected

    def assert_routes(self):
        """The user's message passes the internal exchange and the shovel. The idle queues stay idle."""
        with self.channel() as channel:
            channel.confirm_delivery()
            channel.basic_publish("front", "order.paid", b"paid", PERSISTENT, mandatory=True)
            assert _consume(channel, "shovel.out", 1) == [b"paid"]
            for name, arguments in QUEUES.items():
                channel.queue_declare(name, passive=True)
                channel.queue_declare(name, durable=True, arguments=arguments)
        for vhost in (VHOST, quote("/fog", "")):
            assert POLICY.items() <= self.api("GET", f"policies/{vhost}/everything").items()
        assert self.api("GET", f"exchanges/{VHOST}/inner")["internal"]

    def api(self, method, path, document=None):
        account = self._servers().listed[0]
        headers = login(account.user, account.password) | {"Content-Type": "application/json"}
        with closing(self._management()) as connection:
            connection.request(method, f"/api/{path}", document and json.dumps(document), headers)
            answer = connection.getresponse()
            body = answer.read()
        assert answer.status < 300, (path, body)
        return json.loads(body or "null")

    @contextmanager
    def channel(self):
        """Of the user who was made by hand."""
        servers = self._servers()
        first, account = servers.listed[0], pika.PlainCredentials(USER, PASSWORD)
        tls = pika.SSLOptions(servers.tls, "localhost") if servers.tls else None
        parameters = pika.ConnectionParameters(first.host, first.port, VHOST, account, ssl_options=tls)
        with pika.BlockingConnection(parameters) as connection:
            yield connection.channel()


def _bodies(count):
    return [b"%d" % number for number in range(count)]


def _publish(channel, queue, count):
    """One confirmation for all: it follows those of the messages before it."""
    *first, last = _bodies(count)
    with channel.connection.channel() as publisher:
        for body in first:
            publisher.basic_publish("", queue, body, PERSISTENT)
        publisher.confirm_delivery()
        publisher.basic_publish("", queue, last, PERSISTENT, mandatory=True)


def _consume(channel, queue, count):
    bodies = []

    def take(consumer, method, _properties, body):
        bodies.append(body)
        consumer.basic_ack(method.delivery_tag)

    def has_all():
        channel.connection.process_data_events(0.2)
        return len(bodies) >= count

    with channel.connection.channel() as consumer:
        consumer.basic_qos(prefetch_count=500)
        consumer.basic_consume(queue, take, arguments={"x-stream-offset": "first"} if queue == "events" else None)
        wait_until(has_all, PATIENCE_SECONDS, f"{count} messages of {queue}")
    return bodies
