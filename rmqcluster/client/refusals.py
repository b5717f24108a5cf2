"""Helps a `Publisher` to find out which message a broker refuses.

A broker refuses a message by closing the channel or the connection, and does not say which message was the cause.
"""

import re
from dataclasses import dataclass

import pika
from pika.exceptions import ChannelClosedByBroker, ConnectionClosedByBroker

REPLIES = "amq.rabbitmq.reply-to"  # the pseudo-queue of RabbitMQ's direct reply-to
CONNECTION_FORCED = 320  # the reply code when a shutdown, a drain or an operator closes the connection


def why_invalid(properties: pika.BasicProperties, reads_replies: bool) -> str:
    """Return the reason why every broker would refuse a message with these properties, or "" if none is known.

    Sending it would close the channel, and the other messages in flight would have to be sent again. `reads_replies`
    says whether the publisher consumes from `REPLIES`.
    """
    if properties.expiration is not None and not re.fullmatch(r"\+?[0-9]+|-0+", as_text(properties.expiration)):
        return f'invalid expiration {properties.expiration!r}; give whole milliseconds as text, such as "60000"'
    if properties.reply_to is not None and as_text(properties.reply_to) == REPLIES and not reads_replies:
        return f"reply_to is {REPLIES}, but this publisher has no on_reply"
    for name in ("CC", "BCC") if isinstance(properties.headers, dict) else ():
        if not isinstance(properties.headers.get(name, []), list):
            return f"the header {name} must be a list of routing keys"
    return ""


def as_text(value: object) -> str:
    """Return a name or property as text. pika accepts both text and bytes, and returns text where it can."""
    return value.decode(errors="backslashreplace") if isinstance(value, bytes) else str(value)


@dataclass(frozen=True, slots=True)
class Objection:
    """The reason that a broker gave for closing a channel or connection, when a message may have been the cause."""

    code: int
    text: str
    # True if it closed only the channel, which is a refusal. If it closed the connection, it has failed while
    # handling the message, and another try may succeed.
    is_final: bool

    def __str__(self) -> str:
        return f"{self.text} (code {self.code})"

    def applies_to(self, exchange: str, routing_key: str, properties: pika.BasicProperties, size: int) -> bool:
        """Tell whether the broker's text proves that it refuses such a message, whose body has `size` bytes.

        A text that is unknown or truncated proves nothing.
        """
        reason = self.text.partition(" - ")[2].removeprefix("write ")
        if limit := re.fullmatch(r"message size \d+ is larger than (?:configured )?max size (\d+)", reason):
            return size > int(limit[1])
        if properties.user_id and reason.startswith(f"user_id property set to '{as_text(properties.user_id)}' but "):
            return True
        target = f"exchange '{as_text(exchange) or 'amq.default'}' in vhost "
        causes = ("no", "access to", "cannot publish to internal", f"access to topic '{as_text(routing_key)}' in")
        return any(reason.startswith(f"{cause} {target}") for cause in causes)


def objection_in(reason: BaseException) -> Objection | None:
    """Return the broker's objection, or None if no message can have caused this end of a channel."""
    if isinstance(reason, ChannelClosedByBroker | ConnectionClosedByBroker) and reason.reply_code != CONNECTION_FORCED:
        return Objection(reason.reply_code, as_text(reason.reply_text), isinstance(reason, ChannelClosedByBroker))
    return None
