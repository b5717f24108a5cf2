"""What to check before the upper bound of pika is raised."""

import inspect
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


def test_a_batch_is_written_in_order_in_few_pieces_of_limited_size() -> None:
    connection = PikaConnection.__new__(PikaConnection)
    connection._transport = transport = Mock()
    frames = [bytes([number]) * (BATCH_BYTES // 4) for number in range(6)]

    connection.batched(lambda: None)
    connection.batched(lambda: list(map(connection._adapter_emit_data, frames)))
    connection._adapter_emit_data(b"alone")

    written = [call.args[0] for call in transport.write.call_args_list]
    assert written == [b"".join(frames[:4]), b"".join(frames[4:]), b"alone"]
