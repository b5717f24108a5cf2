"""A message between `publish` and its outcome."""

from concurrent.futures import Future
from dataclasses import dataclass
from typing import Any

import pika

from rmqcluster.client.errors import Nacked, Refused, Unknown, Unsent
from rmqcluster.client.refusals import as_text

SLOW_BYTES_PER_SECOND = 100_000


def upload_seconds(size: int, tries: int = 1) -> float:
    """How long a body may take to reach the broker. Each further try allows for a link that is four times slower.

    Progress cannot be measured here: buffers and proxies accept megabytes long before the broker gets them.
    """
    return size / SLOW_BYTES_PER_SECOND * 4.0 ** min(tries - 1, 3)


@dataclass(slots=True, eq=False)
class Outgoing:
    """What to send, until when, and what became of the tries so far."""

    exchange: str
    routing_key: str
    body: bytes
    properties: pika.BasicProperties
    ends_at: float
    future: Future[Any]
    send_by: float
    mandatory: bool = True
    tries: int = 0
    nacked: bool = False  # the last word on it
    unanswered: bool = False  # there was a try that nobody answered: it may be in its queue
    crashes: int = 0  # connections that the broker closed with an error while only this one was in flight
    ended: bool = False  # it has its outcome; the connection's thread may outlive `close`
    returned: str = ""
    not_before: float = 0.0
    sent_at: float = 0.0

    def is_late(self, now: float) -> bool:
        return now >= (self.ends_at if self.tries else self.send_by)

    def matches(self, method: Any, properties: pika.BasicProperties, body: bytes) -> bool:
        """Is this the message that the broker returned? One whose properties pika cannot decode has no id."""
        return (
            properties.message_id in (self.properties.message_id, None)
            and as_text(method.exchange) == as_text(self.exchange)
            and as_text(method.routing_key) == as_text(self.routing_key)
            and body == self.body
        )

    def failure(self, why: str, refused: Refused | None) -> Exception:
        """The outcome if it is given up now."""
        message_id = self.properties.message_id
        if refused is not None and not self.unanswered:
            return refused
        if self.nacked and not self.unanswered:
            return Nacked(message_id, f"refused by its queue {self.tries} times; is it full?")
        if self.tries == 0:
            return Unsent(message_id, why)
        return Unknown(message_id, f"{why} (tried {self.tries} times)")
