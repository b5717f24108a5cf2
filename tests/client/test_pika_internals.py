"""What to check before the upper bound of pika is raised."""

from unittest.mock import Mock

from pika.adapters.select_connection import SelectConnection

from rmqcluster.client.pika_connection import BATCH_BYTES, PikaConnection


def test_every_overridden_method_still_exists() -> None:
    """An override of a method that pika has dropped would never run, and nothing else would tell."""
    private = [name for name, one in vars(PikaConnection).items() if callable(one) and name.startswith("_")]

    assert "_read_frame" in private
    assert [name for name in [*private, "_terminate_stream"] if not hasattr(SelectConnection, name)] == []


def test_a_batch_is_written_in_order_in_few_pieces_of_limited_size() -> None:
    connection = PikaConnection.__new__(PikaConnection)
    connection._transport = transport = Mock()
    frames = [bytes([number]) * (BATCH_BYTES // 4) for number in range(6)]

    connection.batched(lambda: None)
    connection.batched(lambda: list(map(connection._adapter_emit_data, frames)))
    connection._adapter_emit_data(b"alone")

    written = [call.args[0] for call in transport.write.call_args_list]
    assert written == [b"".join(frames[:4]), b"".join(frames[4:]), b"alone"]
