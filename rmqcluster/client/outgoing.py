"""The state that a `Publisher` keeps for each message, from `publish` until the message has an outcome."""

from concurrent.futures import Future
from dataclasses import dataclass
from typing import Any

import pika

from rmqcluster.client.errors import Nacked, Refused, Unknown, Unsent
from rmqcluster.client.refusals import as_text

SLOW_BYTES_PER_SECOND = 100_000  # the upload speed that a first try allows for


def upload_seconds(size: int, tries: int = 1) -> float:
    """Return how long a body of `size` bytes may take to reach the broker.

    Each further try, up to the fourth, allows for a link that is four times slower. The time has to be estimated,
    because progress cannot be measured: buffers and proxies accept megabytes long before the broker gets them.
    """
    return size / SLOW_BYTES_PER_SECOND * 4.0 ** min(tries - 1, 3)


@dataclass(slots=True, eq=False)
class Outgoing:
    """A message to publish, with its deadlines and the results of its tries. Times are on the monotonic clock."""

    exchange: str
    routing_key: str
    body: bytes
    properties: pika.BasicProperties
    ends_at: float  # the deadline for its outcome
    future: Future[Any]
    send_by: float  # the deadline for its first try
    mandatory: bool = True
    tries: int = 0
    nacked: bool = False  # the broker has answered a try with a nack
    unanswered: bool = False  # a try got no answer, so the message may be in its queue
    crashes: int = 0  # how often the broker closed the connection with an error that was blamed on this message
    # It already has its outcome. This is checked because the connection's thread may outlive `Publisher.close`.
    ended: bool = False
    returned: str = ""  # why the broker returned the current try as unroutable, if it did
    not_before: float = 0.0  # the earliest time for the next try
    sent_at: float = 0.0  # the time of the latest try

    @property
    def message_id(self) -> str:
        return as_text(self.properties.message_id)

    def is_late(self, now: float) -> bool:
        """Tell whether its deadline has passed: `send_by` if it was never sent, and `ends_at` otherwise."""
        return now >= (self.ends_at if self.tries else self.send_by)

    def matches(self, method: Any, properties: pika.BasicProperties, body: bytes) -> bool:
        """Tell whether this may be the message that the broker has returned."""
        return (
            properties.message_id == self.properties.message_id
            and as_text(method.exchange) == as_text(self.exchange)
            and as_text(method.routing_key) == as_text(self.routing_key)
            and body == self.body
        )

    def differences(self, properties: pika.BasicProperties) -> int:
        """Return in how many headers this differs from a returned message, which the broker may have edited."""
        sent, returned = self.properties.headers or {}, properties.headers or {}
        return sum(sent.get(name) != returned.get(name) for name in sent.keys() | returned.keys())

    def failure(self, why: str, refused: Refused | None) -> Exception:
        """Return the exception that the caller gets if the message is given up now.

        `why` is the text for an `Unsent` or `Unknown`. `refused` is the refusal that keeps the message from being sent,
        if there is one. After an unanswered try the outcome is always `Unknown`, because that try may have arrived.
        """
        message_id = self.message_id
        if refused is not None and not self.unanswered:
            return refused
        if self.nacked and not self.unanswered:
            return Nacked(message_id, f"refused by its queue {self.tries} times; is it full?")
        if self.tries == 0:
            return Unsent(message_id, why)
        return Unknown(message_id, f"{why} (tried {self.tries} times)")
