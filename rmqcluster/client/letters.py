"""Encodes and decodes the messages that travel on the bus, and queues them fairly for the application.

A *letter* is one such message. Its body is a JSON object, and its AMQP properties give its kind, its sender and a
sequence number. Every letter is validated on arrival, because any account may publish to the bus's exchange.
"""

import json
import queue
from collections import deque
from dataclasses import dataclass
from threading import Condition
from typing import Any, Generic, TypeVar

import pika

from rmqcluster.base.strict_json import parse_json
from rmqcluster.client.presence import INSTANCE, NAME, PROTOCOL, Peer

LETTER_BYTES_MAX = 64 * 1024

# The kinds of letter.
HELLO = "hello"  # an instance describes itself; it repeats this as its heartbeat
BYE = "bye"  # an instance is closing
PUBLISH = "publish"
ASK = "ask"
ANSWER = "answer"
INVALIDATE = "invalidate"  # cached copies of a value are out of date
KINDS = frozenset({HELLO, BYE, PUBLISH, ASK, ANSWER, INVALIDATE})
T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class Letter:
    """A message that was received on the bus, and has passed validation."""

    kind: str
    sender: Peer  # only `instance`, `name` and `account` are filled in
    sequence: int  # each sender numbers its letters from 1, so a gap shows that one was lost
    content: dict[str, Any]


def encode_body(content: dict[str, Any]) -> bytes:
    """Encode a letter's content as JSON.

    Raises ValueError if the result is too long or a number is not finite, and TypeError for a type that JSON lacks
    or a key that is not text.
    """
    body = json.dumps(content, allow_nan=False, separators=(",", ":")).encode()
    if len(body) > LETTER_BYTES_MAX:
        raise ValueError(f"{len(body)} bytes are more than the {LETTER_BYTES_MAX} that the bus takes")
    _check_keys(content)
    return body


def _check_keys(value: Any) -> None:
    """Raise TypeError for a key that JSON would turn into text, after which it may even replace another key."""
    if isinstance(value, dict):
        for key, item in value.items():
            if not isinstance(key, str):
                raise TypeError(f"the bus takes only keys that are text, not {key!r}; convert it with str()")
            _check_keys(item)
    elif isinstance(value, list | tuple):
        for item in value:
            _check_keys(item)


def build_properties(kind: str, sender: Peer, user: str, sequence: int) -> pika.BasicProperties:
    """Build the AMQP properties of a letter. `user` is the sender's account, which the broker verifies."""
    headers = {"instance": sender.instance, "name": sender.name, "sequence": sequence, "protocol": PROTOCOL}
    return pika.BasicProperties(type=kind, user_id=user, headers=headers, content_type="application/json")


def decode_message(properties: pika.BasicProperties, body: bytes) -> Letter:
    """Validate a received AMQP message, and return it as a `Letter`.

    Raises ValueError with a short reason if it is not a letter of this protocol version.
    """
    headers = properties.headers or {}
    instance, name, sequence = (headers.get(key) for key in ("instance", "name", "sequence"))
    if headers.get("protocol") != PROTOCOL or properties.type not in KINDS:
        raise ValueError("another protocol")
    if not properties.user_id:
        raise ValueError("no account")
    if not (
        isinstance(instance, str) and INSTANCE.fullmatch(instance) and isinstance(name, str) and NAME.fullmatch(name)
    ):
        raise ValueError("no sender")
    if not isinstance(sequence, int) or isinstance(sequence, bool) or not 0 < sequence < 2**63:
        raise ValueError("no sequence")
    if len(body) > LETTER_BYTES_MAX:
        raise ValueError("too long")
    try:
        content = parse_json(body)
    except ValueError:
        raise ValueError("no JSON") from None
    if not isinstance(content, dict):
        raise ValueError("no content")
    return Letter(properties.type, Peer(instance, name, properties.user_id), sequence, content)


class FairQueue(Generic[T]):
    """A thread-safe queue that serves its senders in turn, so that one sender cannot crowd out the others.

    It holds at most `limit` items of each sender.
    """

    def __init__(self, limit: int) -> None:
        self._limit = limit
        self._changed = Condition()
        self._waiting: dict[str, deque[T]] = {}
        self._closed = False

    def put(self, sender: str, item: T) -> bool:
        """Add an item, and return True. If this sender has no room left, drop the item and return False."""
        with self._changed:
            items = self._waiting.setdefault(sender, deque())
            if len(items) >= self._limit:
                return False
            items.append(item)
            self._changed.notify()
            return True

    def get(self) -> T:
        """Wait for an item, and return it. Raises `queue.Empty` after `close`."""
        with self._changed:
            self._changed.wait_for(lambda: self._waiting or self._closed)
            if self._closed:
                raise queue.Empty
            sender, items = next(iter(self._waiting.items()))
            del self._waiting[sender]
            item = items.popleft()
            if items:
                self._waiting[sender] = items  # Inserting the sender again puts it behind all others.
            return item

    def close(self) -> None:
        """Make every present and future call of `get` raise `queue.Empty`, even if items remain."""
        with self._changed:
            self._closed = True
            self._changed.notify_all()
