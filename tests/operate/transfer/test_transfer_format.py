"""The export's format, and the limits that a queue's rows imply."""

import io
import json
import math
import os
import socket
import struct
import subprocess
import sys
import threading
from collections import Counter, deque

import amqp
import pytest
from pika import spec

from rmqcluster.broker.definitions.traits import drop_limits
from rmqcluster.client import Server, Servers
from rmqcluster.errors import BrokerUnavailable, OperationRefused
from rmqcluster.operate.transfer import export_format, link, reading
from rmqcluster.operate.transfer.content import FIELD_TYPES, RawMessage, join_field, join_properties, without_headers
from rmqcluster.operate.transfer.export_format import first_line, message_line, read_export
from rmqcluster.operate.transfer.link import Arrival
from rmqcluster.operate.transfer.reading import QueueReader
from tests.operate.transfer.transfer_rig import ODD, essence

FIRST = first_line("/", "q")


def read(content):
    return list(read_export(io.BytesIO(content).readline, "f"))


def with_headers(*fields):
    return RawMessage(b"", b"", join_properties({"headers": b"".join(join_field(*one) for one in fields)}), b"")


def nested(depth):
    value = b""
    for _ in range(depth - 1):
        value = join_field(b"t", b"F", value)
    return RawMessage(b"", b"", join_properties({"headers": value}), b"")


def test_every_byte_comes_back():
    numbers = [(b"n", b"d", struct.pack(">d", value)) for value in (math.nan, -math.inf, -0.0, 5e-324)]
    messages = [*ODD, with_headers(*numbers), with_headers(), nested(export_format.DEPTH_MAX)]
    content = FIRST + b"".join(map(message_line, messages))

    assert content.isascii()
    assert essence(read(content)) == essence(messages)
    assert essence(read(b"\xef\xbb\xbf" + content.replace(b"\n", b"\r\n\r\n").rstrip())) == essence(messages)


def test_what_could_not_be_imported_is_not_exported():
    for message in (nested(export_format.DEPTH_MAX + 1), with_headers((b"big", b"S", bytes(2**17)))):
        with pytest.raises(OperationRefused, match="cannot be exported"):
            message_line(message)


def header(kind, value, name="h"):
    return {"body": "", "properties": {"headers": [[name, kind, value]]}}


@pytest.mark.parametrize(
    ("line", "words"),
    [
        (b'{"body":"a', "broke off"),
        (b"\xff\n", "not UTF-8"),
        (b"[]", "not a JSON object"),
        (b"[" * 100_000, "nested too deeply"),
        (b'{"body":"a","body":"b"}', "twice"),
        (b'{"body":"\\ud800"}', "body must be text"),
        ({}, "no body"),
        ({"body": {"base64": "a"}}, "valid base64"),
        ({"body": {"order": 1}}, "body must be text"),
        ({"body": "", "routingkey": "k"}, '"routingkey" is unknown'),
        ({"body": "", "routing_key": "é" * 128}, "longer than 255"),
        ({"body": "", "properties": {"priority": 256}}, "from 0 to 255"),
        ({"body": "", "properties": {"expiration": "soon"}}, "milliseconds"),
        ({"body": "", "properties": {"headers": {"a": 1}}}, "[name, type, value]"),
        (header("int8", 128), "does not fit"),
        (header("int64", 10**400), "does not fit"),
        (header("int32", "1"), "does not fit"),
        (header("int32", True), "does not fit"),
        (header("float", 1e300), "does not fit"),
        (header("double", {"base64": "AA=="}), "does not fit"),
        (header("bool", "false"), "does not fit"),
        (header([], 1), "must be one of"),
        (header("string", "q", "CC"), "must be arrays"),
        (header("string", "x" * 2**17), "properties take more"),
        ({"format": "rmqcluster-messages", "version": 2}, "reads version 1"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_a_bad_line_is_refused_by_its_number(line, words):
    with pytest.raises(OperationRefused, match=r"^f, line 3: ") as caught:
        read(FIRST + b'{"body":""}\n' + (line if isinstance(line, bytes) else json.dumps(line).encode()))

    assert words in str(caught.value)


def test_what_is_no_export_or_too_long_is_refused(monkeypatch):
    monkeypatch.setattr(export_format, "LINE_BYTES_MAX", 100)
    for content, words in (
        (b"", "empty"),
        (b'{"body":""}', "an export begins"),
        (FIRST + b" " * 101, "longer"),
    ):
        with pytest.raises(OperationRefused, match=words):
            read(content)


def test_only_the_named_headers_are_left_out():
    kept, count = (b"f", b"f", b"\1\2\3\4"), (b"count", b"l", bytes(8))
    mention = with_headers((b"text", b"S", b"count")).properties

    assert without_headers(with_headers(count, kept).properties, ["count"]) == with_headers(kept).properties
    assert without_headers(with_headers(count).properties, ["count"]) == b"\0\0"
    assert without_headers(mention, ["count"]) == mention


def policy(definition, priority=0, pattern="^q$", kind="queues"):
    return {"vhost": "/", "pattern": pattern, "apply-to": kind, "priority": priority, "definition": definition}


def limits(arguments=None, policies=(), operators=(), version="4.2.5", kind="quorum"):
    queue = {"vhost": "/", "name": "q", "type": kind, "arguments": arguments}
    return drop_limits(queue, [policies, operators], version)


@pytest.mark.parametrize("pattern", [r"^\Qother\E", "^[[:digit:]]"])
def test_a_pattern_that_only_erlang_reads_may_match_or_not(pattern):
    lifted, three = policy({"delivery-limit": 10**9}, 1, pattern), policy({"delivery-limit": 3, "max-length": 5})

    assert limits(None, [lifted, three]) == limits(None, [three])
    assert limits(None, [lifted]).deliveries == 20
    assert limits(None, [policy({"delivery-limit": 2}, 1, pattern), three]).deliveries == 2


def test_the_delivery_limit_in_force():
    three, lifted = policy({"delivery-limit": 3}), policy({"delivery-limit": 10**9})

    assert limits().deliveries == 20
    assert limits(version="3.13.7").deliveries == limits(kind="classic").deliveries == math.inf
    assert limits({"x-delivery-limit": -1}).deliveries == math.inf
    assert limits({"x-delivery-limit": -1}, version="3.13.7").deliveries == 0
    assert limits({"x-delivery-limit": -1}, [three], [lifted]).deliveries == 3
    assert limits(None, [three, policy({}, 1)], [lifted]).deliveries == 10**9
    assert limits(None, [three, policy({"ha-mode": "all"}, 1), policy({}, 2, "^other")], [lifted]).deliveries == 3
    assert limits(None, [three, policy({}, 1, kind="classic_queues")], [lifted]).deliveries == 3


def test_a_length_limit_counts_unless_it_refuses_publishers():
    assert limits({"x-max-length": 5}, [policy({"max-length": 3})]).messages == 3
    assert limits({"x-max-length-bytes": 5, "x-overflow": "reject-publish"}).bytes == math.inf
    assert limits({"x-max-length": 5}, [policy({"overflow": "reject-publish-dlx"})]).messages == 5


class RemoteClassicQueue:
    """It learns of each acknowledgement only after the next subscription, and credits it to the consumer's tag."""

    def __init__(self, messages):
        self.ready, self.deliveries, self.credit, self.late = messages, deque(), 0, Counter()
        self.channels = []  # each has the consumer tags of its deliveries; None once acknowledged

    def open_channel(self):
        self.channels.append([])
        return len(self.channels) - 1

    def call(self, channel, method):
        if isinstance(method, spec.Basic.Qos):
            self.credit = method.prefetch_count
        if isinstance(method, spec.Basic.Get | spec.Basic.Consume):
            consumer, delivered = getattr(method, "consumer_tag", None), self.channels[channel]
            for _ in range(min(self.credit + self.late[channel, consumer] if consumer else 1, self.ready)):
                self.ready -= 1
                delivered.append(consumer)
                self.deliveries.append(Arrival(channel, len(delivered), False, with_headers(), self.ready))
            self.late.clear()

    def send(self, channel, ack):
        delivered = self.channels[channel]
        for index in range(0 if ack.multiple else ack.delivery_tag - 1, ack.delivery_tag):
            self.late[channel, delivered[index]] += 1
            delivered[index] = None

    def flush(self):
        pass


@pytest.mark.parametrize("channels_max", [1, 500])
@pytest.mark.parametrize("staying", [0, 1], ids=["all leave", "one of each batch stays"])
@pytest.mark.parametrize(("limit", "expected"), [(None, [1, 1000, 1000, 1000, 499]), (1200, [1, 1000, 199])])
def test_a_subscription_that_overtakes_an_acknowledgement_gets_no_more_than_its_batch(
    limit, expected, staying, channels_max, monkeypatch
):
    monkeypatch.setattr(reading, "HELD_CHANNELS_MAX", channels_max)
    queue, sizes = RemoteClassicQueue(3500), []
    reader = QueueReader(queue, "q")
    for batch in reader.batches(limit):
        tags = [delivery.tag for delivery in batch]
        reader.acknowledge(tags[staying:])
        sizes.append(len(tags))

    assert sizes == expected
    assert len(queue.channels) <= channels_max + 1
    assert sum(tag is not None for channel in queue.channels for tag in channel) == staying * (len(sizes) - 1)


def test_the_long_integer_of_py_amqp_is_read_and_written_as_rabbitmqs():
    table = amqp.serialization.dumps("F", [{"big": 2**40, "list": [-(2**40)]}])[4:]
    assert b"bigL" in table

    line = message_line(RawMessage(b"", b"", join_properties({"headers": table}), b""))

    assert json.loads(line)["properties"]["headers"] == [
        ["big", "int64", 2**40],
        ["list", "array", [["int64", -(2**40)]]],
    ]
    assert read(FIRST + line)[0].properties == join_properties({"headers": table.replace(b"L", b"l")})


def test_every_type_that_rabbitmq_parses_is_known_and_another_is_named():
    assert b"".join(sorted(FIELD_TYPES)) == b"ABDFILSTVbdfilstux"
    with pytest.raises(OperationRefused, match="the header odd of a message has the type 'Z'"):
        message_line(RawMessage(b"", b"", join_properties({"headers": b"\3oddZ\0"}), b""))


@pytest.mark.parametrize(
    ("cap", "size", "words"),
    [(1000, 900, "longer than 700 MiB"), (300, 900, "longer than 700 MiB"), (300, 200, "not enough memory")],
)
@pytest.mark.release
def test_a_huge_line_is_refused_under_a_memory_cap(tmp_path, cap, size, words):
    path = tmp_path / "sparse.jsonl"
    path.write_bytes(FIRST)
    os.truncate(path, size * 2**20)
    program = f"""
import resource, sys
from rmqcluster.client import Server, Servers
from rmqcluster.errors import BrokerUnavailable, OperationRefused
from rmqcluster.operate.transfer.export_format import read_export
resource.setrlimit(resource.RLIMIT_AS, ({cap} * 10**6,) * 2)
try:
    list(read_export(open(sys.argv[1], "rb").readline, "f"))
except OperationRefused as error:
    print(error)
"""
    ran = subprocess.run([sys.executable, "-c", program, path], capture_output=True, text=True, timeout=60, check=False)

    assert (ran.stdout.startswith("f, line 2: "), words in ran.stdout, ran.stderr) == (True, True, "")


@pytest.mark.parametrize(
    "payload", [b"\xff\xff\xff\xff", b"\0\x0a\0\x0a\0", b"\0\x3c\0\x3c"], ids=["unknown", "short", "delivery"]
)
def test_a_peer_that_sends_no_amqp_method_is_named(payload, monkeypatch):
    monkeypatch.setattr(link, "CONNECT_SECONDS", 0.0)
    with socket.create_server(("127.0.0.1", 0)) as listener:

        def answer():
            with listener.accept()[0] as peer:
                peer.sendall(struct.pack(">BHI", 1, 0, len(payload)) + payload + b"\xce")
                while peer.recv(100):
                    pass

        (thread := threading.Thread(target=answer)).start()
        with pytest.raises(BrokerUnavailable, match="does not speak AMQP 0-9-1"):
            link.RawLink(Servers([Server("127.0.0.1", listener.getsockname()[1], "u", "p")]), "test")
        thread.join()
