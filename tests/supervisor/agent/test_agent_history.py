"""What a status takes from the history."""

import pytest

from rmqcluster.cluster.core.model import Policy, StoreView
from rmqcluster.cluster.core.records import Event, Moved
from rmqcluster.cluster.status.history import read_past
from rmqcluster.cluster.status.model import Sources
from rmqcluster.cluster.status.summary import summarise
from tests.support.builders.remark_builder import older_event

A, B = "rabbit@a", "rabbit@b"
NOW = 1_700_000_000.0


def event(age: float, kind: str, text: str, actor: str = A, epoch: int = 0) -> Event:
    return older_event(actor, kind, text, epoch=epoch, at=NOW - age)


def test_last_word_on_each_member_counts() -> None:
    """The newest loss is reported, and a requested stop until the member boots again."""
    past = read_past(
        [
            event(90, "RemoveMember", f"LOST {B}: no heartbeat"),
            event(60, "stop", "stop requested", A),
            event(50, "stop", "stop requested", B),
            event(40, "boot", "", B),
            event(30, "RemoveMember", f"LOST {B}: no heartbeat"),
            event(20, "stop", "FORGOTTEN: nobody lists it", "rabbit@c"),
        ],
        NOW,
    )

    assert past.lost_seconds == {B: 30}
    assert past.stopped_seconds == {A: 60}


def test_a_member_whose_start_has_failed_is_no_longer_stopped_on_request() -> None:
    events = [
        event(200, "stop", "stop requested", B),
        event(190, "exit", "/data/.erlang.cookie cannot be written", B),
        event(100, "RemoveMember", f"LOST {B}: no heartbeat"),
    ]

    assert read_past(events[:2], NOW).stopped_seconds == read_past(events, NOW).stopped_seconds == {}


def test_last_move_of_the_master() -> None:
    """From whom, to whom, when and in which epoch; a first naming moved nothing."""
    events = [
        event(9, "SetMaster", f"master {A}"),
        event(8, "SetMaster", f"master {B} (was {A}), asked by x", epoch=14),
    ]

    assert read_past(events[:1], NOW).moved is None
    assert read_past(events, NOW).moved == Moved(A, B, NOW - 8, 14)


def test_minority_ends_with_the_next_lease() -> None:
    """A lease given up for want of a majority starts the time; a lease taken ends it."""
    released = event(60, "ReleaseLease", "my broker does not see a majority, or I am not a proven member")

    assert read_past([released], NOW).minority_seconds == 60
    assert read_past([released, event(50, "TakeLease", "mine")], NOW).minority_seconds is None


@pytest.mark.parametrize("kind", ["RemoveMember", "SetMaster", "stop", "boot", "ReleaseLease", ""])
@pytest.mark.parametrize("text", ["", "LOST", "LOST :", "master", "master x (was", "\x00"])
def test_words_that_nobody_wrote_are_left_out(kind: str, text: str) -> None:
    """Events come from Redis: any text may stand there."""
    past = read_past([event(1, kind, text)], NOW)

    assert (past.lost_seconds, past.stopped_seconds, past.moved) == ({}, {}, None)


def test_a_restore_on_purpose_is_shown_for_a_day() -> None:
    """Who started from an older copy of its volume, because most of them did, is named with what that cost."""
    text = "this volume was restored from an older copy, as was a majority of the disks"
    past = read_past(
        [event(90000, "boot", text, B), event(60, "boot", text), event(50, "boot", "RabbitMQ rejoins")], NOW
    )
    shown = summarise(Sources(Policy(), StoreView(), past=past)).notes

    assert any(note.startswith(f"RESTORED 1m00s ago: {A} started") for note in shown)
