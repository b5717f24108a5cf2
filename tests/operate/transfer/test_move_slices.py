"""How `messages move` strings together the slices of the mover inside the broker."""

from types import SimpleNamespace

import pytest

from rmqcluster.base.config.load import load
from rmqcluster.broker.node.mover import MoveSlice
from rmqcluster.errors import CommandFailed
from rmqcluster.operate.messages import broker_mover
from rmqcluster.operate.transfer.link import TransferFailed


def slices(*answers):
    """The limits that were asked for, and the function that gives these answers."""
    limits, remaining = [], iter(answers)
    return limits, lambda limit: limits.append(limit) or next(remaining)


def test_each_slice_gets_what_the_last_one_left():
    limits, next_slice = slices(MoveSlice(3, 30, 2), MoveSlice(2, 20, 0))

    moved = broker_mover.move(next_slice, "a", "b", None, lambda _: None)

    assert (limits, moved.messages, moved.bytes, moved.targets) == ([None, 2], 5, 50, {"b": 5})


def test_an_interruption_takes_effect_between_two_slices():
    limits, next_slice = slices(MoveSlice(3, 30, 2), MoveSlice(2, 20, 0))

    def interrupt(messages):
        if messages:
            raise CommandFailed("interrupted")

    with pytest.raises(CommandFailed, match="interrupted"):
        broker_mover.move(next_slice, "a", "b", None, interrupt)

    assert limits == [None]


def test_a_stop_says_how_far_the_move_came():
    _, next_slice = slices(MoveSlice(3, 30, 2), MoveSlice(1, 10, 1, "full", "b is full"))

    with pytest.raises(TransferFailed, match="stopped after 4 messages: b is full") as raised:
        broker_mover.move(next_slice, "a", "b", None, lambda _: None)

    assert raised.value.code == "full"


@pytest.mark.parametrize("version", ["3.10.8", "9.0.0", "None"])
def test_a_broker_whose_internals_are_unknown_is_left_to_amqp(version):
    session = SimpleNamespace(settings=load({"RABBITMQ_ERLANG_COOKIE": "cookie"}, None, role="client"))

    with pytest.raises(broker_mover.CannotMoveInside, match=version):
        broker_mover.connect(session, version, "rabbit@a", "/", "a", "b")
