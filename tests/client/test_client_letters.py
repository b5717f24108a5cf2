"""What arrives on the bus may be anything."""

import queue

import pika
import pytest

from rmqcluster.client.letters import PUBLISH, FairQueue, build_properties, decode_message, encode_body
from rmqcluster.client.presence import Peer

ME = Peer("1" * 32, "one")


def test_a_letter_arrives_as_it_was_sent() -> None:
    """With its sender, its account and its number."""
    letter = decode_message(build_properties(PUBLISH, ME, "app1", 7), encode_body({"topic": "ä", "value": [1, None]}))
    assert (letter.kind, letter.sender, letter.sender.account, letter.sequence) == (PUBLISH, ME, "app1", 7)
    assert letter.content == {"topic": "ä", "value": [1, None]}


@pytest.mark.parametrize(
    ("changes", "body", "reason"),
    [
        ({"protocol": 2}, b"{}", "another protocol"),
        ({"instance": "x"}, b"{}", "no sender"),
        ({"instance": 1}, b"{}", "no sender"),
        ({"name": "a\x1b[2J"}, b"{}", "no sender"),
        ({"sequence": 0}, b"{}", "no sequence"),
        ({"sequence": True}, b"{}", "no sequence"),
        ({"sequence": "1"}, b"{}", "no sequence"),
        ({}, b"[]", "no content"),
        ({}, b"{", "no JSON"),
        ({}, b"\xff", "no JSON"),
        ({}, b"[" * 60_000, "no JSON"),
        ({}, b'"' + b"x" * 10_000_000 + b'"', "too long"),
    ],
)
def test_what_is_no_letter_says_why(changes: dict[str, object], body: bytes, reason: str) -> None:
    """Every one of them is a ValueError, which is counted."""
    properties = build_properties(PUBLISH, ME, "app1", 1)
    properties.headers |= changes
    with pytest.raises(ValueError, match=reason):
        decode_message(properties, body)


def test_a_letter_names_its_account_and_its_kind() -> None:
    """The broker checks the account, where one is given."""
    for properties in (
        pika.BasicProperties(),
        build_properties("pardon", ME, "app1", 1),
        build_properties(PUBLISH, ME, "", 1),
    ):
        with pytest.raises(ValueError, match=r"another protocol|no account"):
            decode_message(properties, b"{}")


def test_no_letter_is_longer_than_all_take() -> None:
    """It is refused where it is written."""
    with pytest.raises(ValueError, match="more than the 65536"):
        encode_body({"value": "x" * 70_000})


@pytest.mark.parametrize("value", [{7: 3}, {1: "a", "1": "b"}, [({"a": {None: 1}},)]])
def test_a_key_that_would_arrive_changed_is_refused(value: object) -> None:
    with pytest.raises(TypeError, match="keys that are text"):
        encode_body({"value": value})


def test_one_who_floods_does_not_silence_the_others() -> None:
    """Each sender gets its turn, and fills only its own room."""
    waiting: FairQueue[str] = FairQueue(limit=3)
    assert [waiting.put("loud", f"loud {number}") for number in range(5)] == [True] * 3 + [False] * 2
    assert waiting.put("quiet", "quiet 0")
    assert [waiting.get() for _ in range(4)] == ["loud 0", "quiet 0", "loud 1", "loud 2"]
    waiting.close()
    with pytest.raises(queue.Empty):
        waiting.get()
