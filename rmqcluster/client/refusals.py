"""Which message a broker refuses. It closes the channel or the connection for one, and does not say for which."""

import re
from dataclasses import dataclass

import pika
from pika.exceptions import ChannelClosedByBroker, ConnectionClosedByBroker

REPLIES = "amq.rabbitmq.reply-to"
CONNECTION_FORCED = 320  # a shutdown, a drain or an operator


def why_invalid(properties: pika.BasicProperties, reads_replies: bool) -> str:
    """What every broker would refuse, or "". Not sending it spares the messages around it a second try."""
    if properties.expiration is not None and not re.fullmatch(r"\+?[0-9]+|-0+", as_text(properties.expiration)):
        return f'invalid expiration {properties.expiration!r}; give whole milliseconds as text, such as "60000"'
    if properties.reply_to is not None and as_text(properties.reply_to) == REPLIES and not reads_replies:
        return f"reply_to is {REPLIES}, but this publisher has no on_reply"
    for name in ("CC", "BCC") if isinstance(properties.headers, dict) else ():
        if not isinstance(properties.headers.get(name, []), list):
            return f"the header {name} must be a list of routing keys"
    return ""


def as_text(value: object) -> str:
    """pika takes names as text or as bytes, and returns text where it can."""
    return value.decode(errors="backslashreplace") if isinstance(value, bytes) else str(value)


@dataclass(frozen=True, slots=True)
class Objection:
    """The broker's reason for closing, where a message may be the cause."""

    code: int
    text: str
    is_final: bool  # otherwise the broker failed on it, which may pass

    def __str__(self) -> str:
        return f"{self.text} (code {self.code})"

    def applies_to(self, exchange: str, routing_key: str, properties: pika.BasicProperties, size: int) -> bool:
        """Whether the text proves that such a message is refused. A text that is unknown or cut off proves nothing."""
        reason = self.text.partition(" - ")[2].removeprefix("write ")
        if limit := re.fullmatch(r"message size \d+ is larger than (?:configured )?max size (\d+)", reason):
            return size > int(limit[1])
        if properties.user_id and reason.startswith(f"user_id property set to '{as_text(properties.user_id)}' but "):
            return True
        target = f"exchange '{as_text(exchange) or 'amq.default'}' in vhost "
        causes = ("no", "access to", "cannot publish to internal", f"access to topic '{as_text(routing_key)}' in")
        return any(reason.startswith(f"{cause} {target}") for cause in causes)


def objection_in(reason: BaseException) -> Objection | None:
    """None if no message can have caused this end of a channel."""
    if isinstance(reason, ChannelClosedByBroker | ConnectionClosedByBroker) and reason.reply_code != CONNECTION_FORCED:
        return Objection(reason.reply_code, as_text(reason.reply_text), isinstance(reason, ChannelClosedByBroker))
    return None
