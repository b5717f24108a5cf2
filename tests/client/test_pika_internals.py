"""What the client relies on inside pika. Run these with the lowest and the newest release that we allow."""

import inspect
import struct
import warnings
from decimal import Decimal
from unittest.mock import MagicMock, Mock

import pika
import pytest
from pika.adapters.select_connection import SelectConnection

from rmqcluster.client import Server
from rmqcluster.client.connection import parameters
from rmqcluster.client.headers import encodable
from rmqcluster.client.pika_connection import BATCH_BYTES, PikaConnection, connect_briefly
from rmqcluster.client.publisher import identified

CHANNEL = 3


class Wire:
    """A connection with one consumer, whose socket is replaced by `written` and `receive`."""

    def __init__(self):
        settings = parameters(Server("127.0.0.1"), "test", None)
        connection = PikaConnection(settings, custom_ioloop=MagicMock(), internal_connection_workflow=False)
        self.connection = connection
        self.written, self.delivered = [], []
        connection._transport = Mock(write=self.written.append)
        connection._body_max_length = 4096
        connection._set_connection_state(connection.CONNECTION_OPEN)
        self.channel = connection.channel(CHANNEL)
        self.receive(pika.frame.Method(CHANNEL, pika.spec.Channel.OpenOk()).marshal())
        self.channel.basic_consume("queue", lambda *message: self.delivered.append(message[2:]), consumer_tag="tag")
        self.written.clear()

    def receive(self, data):
        self.connection._on_data_available(data)


def delivery(header_frame):
    method = pika.frame.Method(CHANNEL, pika.spec.Basic.Deliver("tag", 1, False, "", "queue"))
    return method.marshal() + header_frame + pika.frame.Body(CHANNEL, b"body").marshal()


def header_frame_with(value):
    """Return the header frame of a message whose only header has this encoded value."""
    table = b"\x01a" + value
    properties = Mock(INDEX=60, encode=lambda: [struct.pack(">HI", 0x2000, len(table)), table])
    return pika.frame.Header(CHANNEL, 4, properties).marshal()


def nested(depth):
    value = b"V"
    for _ in range(depth):
        value = b"A" + struct.pack(">I", len(value)) + value
    return value


def written(properties):
    wire = Wire()
    wire.channel.basic_publish("", "queue", b"body", encodable(properties))
    return wire.written[1]


def read(header_frame):
    wire = Wire()
    wire.receive(delivery(header_frame))
    [(properties, body)] = wire.delivered
    assert (body, wire.written) == (b"body", [])
    return properties


def test_every_overridden_method_still_exists() -> None:
    """An override of a method that pika has dropped would never run, and nothing else would tell."""
    private = [name for name, one in vars(PikaConnection).items() if callable(one) and name.startswith("_")]
    private = [name for name in private if name != "__annotate_func__"]  # Python's own, for a class with annotations

    assert "_on_data_available" in private
    called = ["_terminate_stream", "_process_frame"]
    assert [name for name in private + called if not hasattr(SelectConnection, name)] == []
    assert "_impl_class" in inspect.signature(pika.BlockingConnection).parameters


IN_MILLISECONDS = b"T" + struct.pack(">Q", 1_800_000_000_000)
NAN = b"d" + struct.pack(">d", float("nan"))


def among_others(value):
    """Return the header frame of a message with properties and headers on both sides of this encoded value."""
    table = b"\x01at\x01" + b"\x03odd" + value + b"\x01zt\x00"
    raw = struct.pack(">H4pI", 0xA080, b"a/b", len(table)) + table + b"\x017"
    return pika.frame.Header(CHANNEL, 4, Mock(INDEX=60, encode=lambda: [raw])).marshal()


@pytest.mark.parametrize(
    "value",
    [
        IN_MILLISECONDS,
        b"T" + b"\xff" * 8,
        b"A\0\0\0\x0a" + IN_MILLISECONDS + b"V",
        nested(32),
        nested(33),
        nested(2000),
    ],
    ids=["milliseconds", "largest", "in an array", "32 deep", "33 deep", "2000 deep"],
)
def test_an_undecodable_header_is_published_again_as_it_came(value):
    """pika 1.5 itself would reject a deeply nested one, and turn such a timestamp into an integer."""
    properties = read(among_others(value))
    assert (properties.content_type, properties.message_id) == ("a/b", "7")
    assert (properties.headers["a"], properties.headers["z"]) == (True, False)
    assert written(identified(properties)) == among_others(value)


def test_nan_is_kept_as_a_byte_array():
    """A broker would close the connection that sent it as a float."""
    properties = read(among_others(NAN))
    assert properties.headers == {"a": True, "odd": NAN, "z": False}
    assert written(properties) == among_others(b"x\0\0\0\x09" + NAN)


def test_a_header_of_megabytes_is_read():
    properties = pika.BasicProperties(message_id="7", headers={"a": "x" * 2**21, "b": 1})
    assert vars(read(pika.frame.Header(CHANNEL, 4, properties).marshal())) == vars(properties)


@pytest.mark.parametrize("value", [b"?", b"A\0\0\0\x64" + b"V" * 100], ids=["unknown type", "too many values"])
def test_headers_that_cannot_be_taken_apart_are_kept_in_one_piece(value, monkeypatch):
    monkeypatch.setattr("rmqcluster.client.headers.VALUES_MAX", 100)
    properties = read(among_others(value))
    assert (properties.content_type, properties.message_id) == ("a/b", "7")
    assert properties.headers == {"x-rmqcluster-headers": b"\x01at\x01\x03odd" + value + b"\x01zt\x00"}


def test_a_message_id_that_is_not_text_is_published_as_it_is():
    assert read(written(identified(pika.BasicProperties(message_id=b"\xff\x07")))).message_id == b"\xff\x07"


def test_frames_may_arrive_in_pieces_of_any_size():
    data = delivery(header_frame_with(b"t\x01")) * 2
    for size in range(1, len(data) + 1):
        wire = Wire()
        for start in range(0, len(data), size):
            wire.receive(data[start : start + size])
        assert [(properties.headers, body) for properties, body in wire.delivered] == [({"a": True}, b"body")] * 2
        assert bool(wire.connection.downloaded_at) or size >= len(data) // 2


def test_the_largest_message_that_a_broker_allows_is_awaited():
    wire = Wire()
    wire.receive(pika.frame.Header(CHANNEL, 512 * 2**20, pika.BasicProperties()).marshal())
    assert wire.channel._content_assembler._header_frame.body_size == 512 * 2**20


def test_an_application_that_treats_warnings_as_errors_can_connect(monkeypatch):
    monkeypatch.setattr(pika.BlockingConnection, "_create_connection", Mock())
    with warnings.catch_warnings(action="error"):
        assert isinstance(connect_briefly(pika.ConnectionParameters()), pika.BlockingConnection)


@pytest.mark.parametrize("before", [{}, {"content_encoding": "gzip"}, {"content_type": "a/b", "content_encoding": "c"}])
def test_floats_in_headers_are_written_and_read_whole(before):
    headers = {"a": 0.1, "b": [2.0, {"c": -1e300, "d": []}, "é", b"\xff", None, True], "e": 2**40, "f": Decimal("1.5")}
    properties = pika.BasicProperties(headers=headers, message_id="7", priority=3, **before)
    arrived = read(written(properties))
    assert vars(arrived) == vars(properties)
    assert type(arrived.headers["b"][0]) is float
    assert written(arrived) == written(properties)


def test_a_float_of_32_bits_is_read_and_one_that_is_not_finite_is_refused():
    frame = written(pika.BasicProperties(headers={"a": 7}))
    assert read(frame.replace(b"I" + struct.pack(">i", 7), b"f" + struct.pack(">f", 1.5))).headers == {"a": 1.5}
    with pytest.raises((ValueError, pika.exceptions.AMQPError), match="nan"):
        written(pika.BasicProperties(headers={"a": [float("nan")]}))


def test_a_batch_is_written_in_order_in_few_pieces_of_limited_size() -> None:
    connection = PikaConnection.__new__(PikaConnection)
    connection._transport = transport = Mock()
    frames = [bytes([number]) * (BATCH_BYTES // 4) for number in range(6)]

    connection.batched(lambda: None)
    connection.batched(lambda: list(map(connection._adapter_emit_data, frames)))
    connection._adapter_emit_data(b"alone")

    written = [call.args[0] for call in transport.write.call_args_list]
    assert written == [b"".join(frames[:4]), b"".join(frames[4:]), b"alone"]
