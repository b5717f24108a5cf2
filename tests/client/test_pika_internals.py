"""What to check before the upper bound of pika is raised."""

from pika.adapters.select_connection import SelectConnection

from rmqcluster.client.pika_connection import PikaConnection


def test_every_overridden_method_still_exists() -> None:
    """An override of a method that pika has dropped would never run, and nothing else would tell."""
    private = [name for name, one in vars(PikaConnection).items() if callable(one) and name.startswith("_")]

    assert "_read_frame" in private
    assert [name for name in [*private, "_terminate_stream"] if not hasattr(SelectConnection, name)] == []
