"""What travels on the bus: letters in JSON, checked when they arrive, since anybody may write to the exchange."""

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
HELLO, BYE, PUBLISH, ASK, ANSWER, INVALIDATE = "hello", "bye", "publish", "ask", "answer", "invalidate"
KINDS = frozenset({HELLO, BYE, PUBLISH, ASK, ANSWER, INVALIDATE})
T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class Letter:
    kind: str
    sender: Peer  # only its instance, name and account
    sequence: int
    content: dict[str, Any]


def written(content: dict[str, Any]) -> bytes:
    """Raises ValueError when it is too long, TypeError when it is not made of what JSON knows."""
    body = json.dumps(content, allow_nan=False, separators=(",", ":")).encode()
    if len(body) > LETTER_BYTES_MAX:
        raise ValueError(f"{len(body)} bytes are more than the {LETTER_BYTES_MAX} that the bus takes")
    return body


def sealed(kind: str, sender: Peer, user: str, sequence: int) -> pika.BasicProperties:
    headers = {"instance": sender.instance, "name": sender.name, "sequence": sequence, "protocol": PROTOCOL}
    return pika.BasicProperties(type=kind, user_id=user, headers=headers, content_type="application/json")


def opened(properties: pika.BasicProperties, body: bytes) -> Letter:
    """Raises ValueError, with the reason, for what is no letter of this protocol."""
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
    """What waits for one reader, by sender: each sender gets its turn, and has room for `limit` items."""

    def __init__(self, limit: int) -> None:
        self._limit, self._changed = limit, Condition()
        self._waiting: dict[str, deque[T]] = {}
        self._closed = False

    def put(self, sender: str, item: T) -> bool:
        """False: this sender has no room left, and the item is dropped."""
        with self._changed:
            mine = self._waiting.setdefault(sender, deque())
            if len(mine) >= self._limit:
                return False
            mine.append(item)
            self._changed.notify()
            return True

    def get(self) -> T:
        """Waits for an item. Raises queue.Empty after `close`."""
        with self._changed:
            self._changed.wait_for(lambda: self._waiting or self._closed)
            if self._closed:
                raise queue.Empty
            sender, items = next(iter(self._waiting.items()))
            del self._waiting[sender]
            item = items.popleft()
            if items:
                self._waiting[sender] = items  # behind all others
            return item

    def close(self) -> None:
        with self._changed:
            self._closed = True
            self._changed.notify_all()
