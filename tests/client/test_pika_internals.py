"""What to check before the upper bound of pika is raised."""

import inspect
import struct
from decimal import Decimal
from unittest.mock import Mock

import pika
import pytest
from pika.adapters.select_connection import SelectConnection

from rmqcluster.client.pika_connection import BATCH_BYTES, PROPERTIES_BYTES_MAX, PikaConnection


def test_every_overridden_method_still_exists() -> None:
    """An override of a method that pika has dropped would never run, and nothing else would tell."""
    private = [name for name, one in vars(PikaConnection).items() if callable(one) and name.startswith("_")]

    assert "_read_frame" in private
    assert [name for name in [*private, "_terminate_stream"] if not hasattr(SelectConnection, name)] == []
    assert "_impl_class" in inspect.signature(pika.BlockingConnection).parameters


@pytest.mark.parametrize(("size", "is_read"), [(PROPERTIES_BYTES_MAX - 100, True), (PROPERTIES_BYTES_MAX, False)])
def test_oversized_properties_are_skipped_once_they_have_arrived(size, is_read):
    connection = PikaConnection.__new__(PikaConnection)
    frame = pika.frame.Header(3, 7, pika.BasicProperties(headers={"a": "x" * size})).marshal()
    connection._frame_buffer = frame[:-1]
    assert connection._read_frame() == (0, None)
    connection._frame_buffer = frame + bytes(1000)
    consumed, header = connection._read_frame()
    assert (consumed, header.channel_number, header.body_size) == (len(frame), 3, 7)
    assert bool(header.properties.headers) == is_read


def written(properties):
    connection = PikaConnection.__new__(PikaConnection)
    connection._body_max_length, connection._output_marshaled_frames = 4096, Mock()
    connection._send_message(1, pika.spec.Basic.Publish(), (properties, b"body"))
    [call] = connection._output_marshaled_frames.call_args_list
    return call.args[0][1]


def read(frame):
    connection = PikaConnection.__new__(PikaConnection)
    connection._frame_buffer = frame + b"the next frame"
    return connection._read_frame()[1].properties


@pytest.mark.parametrize("before", [{}, {"content_encoding": "gzip"}, {"content_type": "a/b", "content_encoding": "c"}])
def test_floats_in_headers_are_written_and_read_whole(before):
    headers = {"a": 0.1, "b": [2.0, {"c": -1e300, "d": []}, "é", b"\xff", None, True], "e": 2**40, "f": Decimal("1.5")}
    properties = pika.BasicProperties(headers=headers, message_id="7", priority=3, **before)
    arrived = read(written(properties))
    assert vars(arrived) == vars(properties)
    assert type(arrived.headers["b"][0]) is float
    assert written(arrived) == written(properties)
    with pytest.raises(pika.exceptions.UnsupportedAMQPFieldException):
        properties.encode()  # pika is as it was for its other users


def test_a_float_of_32_bits_is_read_and_one_that_is_not_finite_is_refused():
    frame = written(pika.BasicProperties(headers={"a": 7}))
    assert read(frame.replace(b"I" + struct.pack(">i", 7), b"f" + struct.pack(">f", 1.5))).headers == {"a": 1.5}
    with pytest.raises(ValueError, match="a header cannot hold nan"):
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
