"""The broker on which the contract is tried, with every function of our Erlang modules within reach."""

import re
from contextlib import contextmanager, suppress

import pika

from rmqcluster.broker.erlang import DIRECTORY, as_json
from rmqcluster.broker.erlang.modules import Modules
from rmqcluster.broker.node.broker_code import _ROOM
from tests.support.common import wait_until

VHOST, USER, PASSWORD = "contract", "tester", "canary"
# Much less than the usual patience, so that several broken assumptions are all named within two minutes.
PATIENCE_SECONDS = 15.0
SOURCES = [path.read_text() for path in sorted(DIRECTORY.glob("*/rmqcluster_*.erl"))]
_EXPORTING_ALL = [re.sub(r"(?m)^-module\(\w+\)\.", r"\g<0> -compile(export_all).", text) for text in SOURCES]
_CHECK = """
-module(rmqcluster_check).
-export([run/1]).
run([{variables}]) -> {code}.
name(Name) -> rabbit_misc:r(<<"{vhost}">>, queue, Name).
queue(Name) -> {{ok, Queue}} = rabbit_amqqueue:lookup(name(Name)), Queue.
server(Name) -> amqqueue:get_pid(queue(Name)).
in_queue(Name, Read) ->
    {{ok, {{_, Value}}, _}} = ra:local_query(server(Name), fun(State) -> catch {{read, Read(State)}} end),
    {{read, Result}} = Value,
    Result.
wal() -> #{{names := #{{wal := Wal}}}} = ra_system:fetch(quorum_queues), Wal.
segment_writer() -> #{{names := #{{segment_writer := Writer}}}} = ra_system:fetch(quorum_queues), Writer.
"""


class Broker:
    def __init__(self, rig, ports):
        self.rig, self.ctl, self.node, self.ports = rig, rig.ctl, rig.settings.node, ports

    def value(self, code, **variables):
        """Run Erlang in the broker, with these variables and the functions of `_CHECK`, and return its value."""
        check = _CHECK.format(variables=", ".join(variables), code=code, vhost=VHOST)
        modules = Modules("rmqcluster_check", generated=[check, _ROOM, *_EXPORTING_ALL])
        self.rig.turn()
        return self.ctl.read_json(modules.call("run", as_json(list(variables.values()))), deadline_seconds=60)

    def shows(self, expected, read):
        """Wait until `read` returns this value, and fail with the one that it returns instead."""
        seen = [None]

        def matches():
            self.rig.turn()
            seen[0] = read()
            return seen[0] == expected

        with suppress(AssertionError):
            wait_until(matches, PATIENCE_SECONDS, "the expected value")
        assert seen[0] == expected, f"got {seen[0]!r}, and not {expected!r}"

    def await_value(self, expected, code, **variables):
        self.shows(expected, lambda: self.value(code, **variables))

    def flush(self, name):
        """Move the entries of a quorum queue's log from memory to its segment files."""
        self.value("ra_log_wal:force_roll_over(wal()), true")
        self.shows(True, lambda: any(self.directory_of(name).glob("*.segment")))
        self.value(
            "_ = ra_log_segment_writer:await(segment_writer()), {ok, _, _} = ra:members(server(Q)), true", Q=name
        )

    def directory_of(self, name):
        code = """UId = ra_directory:uid_of(quorum_queues, element(1, server(Q))),
                  list_to_binary(rmqcluster_stale_identity:directory(UId))"""
        return self.rig.base / self.value(code, Q=name)

    @contextmanager
    def channel(self, password=PASSWORD):
        login = pika.PlainCredentials(USER, password)
        where = pika.ConnectionParameters("127.0.0.1", self.rig.settings.amqp_port, VHOST, login, heartbeat=0)
        with pika.BlockingConnection(where) as connection:
            channel = connection.channel()
            channel.confirm_delivery()
            yield channel


def fill(channel, name, kind, count=0, arguments=None, size=0, **properties):
    """Declare a durable queue, and publish the bodies "message 0" and so on, padded to `size`."""
    channel.queue_declare(name, durable=True, arguments={"x-queue-type": kind, **(arguments or {})})
    for number in range(count):
        body = f"message {number}".ljust(size)
        channel.basic_publish("", name, body, pika.BasicProperties(delivery_mode=2, **properties))


def receive(channel, name, count, arguments=None):
    """Consume with a prefetch of `count`, and return that many deliveries, unacknowledged."""
    channel.basic_qos(prefetch_count=count)
    deliveries = channel.consume(name, arguments=arguments, inactivity_timeout=PATIENCE_SECONDS)
    received = [next(deliveries) for _ in range(count)]
    assert all(method for method, _, _ in received), f"{name} has not delivered {count} messages"
    return received
