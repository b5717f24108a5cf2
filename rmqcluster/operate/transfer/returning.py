"""Chooses the exchange through which a message is written to a queue, and says what that changes for applications.

A delivery names the exchange that the message was last published to, and some consumers publish to that again, as
Celery does to retry. AMQP cannot address one queue through an exchange that has, or may get, other bindings. So the
message goes through a *return exchange*: a fanout that is bound only to that queue, and that remains afterwards. Its
name is like `shop.return-1c168adb00d2`: the original exchange, and a digest of the queue's name.

All functions here are pure.
"""

import hashlib
import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Any

from rmqcluster.base.text import listed, printable
from rmqcluster.broker.definitions.patterns import pattern_matches
from rmqcluster.cluster.core.queues.helpers import MOVER_ACCOUNT, MOVER_EXCHANGE
from rmqcluster.operate.transfer.content import RawMessage, split_fields, split_properties

DEFAULT_EXCHANGE = "amq.default"  # the name by which permissions refer to the default exchange
_RETURN_NAME = re.compile(r"(.*)\.(default-)?return-([0-9a-f]{12})", re.DOTALL)
# Prefixes that a return exchange must not have: RabbitMQ refuses to declare the first, and rmqcluster removes
# exchanges with the second as temporary ones.
_RESERVED = ("amq.", MOVER_EXCHANGE)
_STEM_BYTES = 220  # A name has up to 255 bytes, and the rest is needed for the suffix.
_NAMED_MAX = 10  # how many accounts a note lists


@dataclass(frozen=True, slots=True)
class ExchangeChange:
    """What a return exchange changes: `queue` delivers the messages of `original` with the name `exchange`.

    Its `str` is the note for the operator.
    """

    queue: str
    original: str  # empty for the default exchange
    exchange: str
    locked_out: tuple[str, ...]  # accounts that read the queue, and may write to the original but not to this one
    admitted: tuple[str, ...]  # accounts that may write to this one, but neither to the original nor to the default

    def __str__(self) -> str:
        original = f"the exchange {self.original}" if self.original else "the default exchange"
        note = (
            f"{self.queue} delivers the messages of {original} with the exchange name {self.exchange}. "
            "That exchange stays, and leads only to this queue"
        )
        if self.locked_out:
            note += (
                f". A retry that is published to it is refused for {listed(self.locked_out, _NAMED_MAX)}: "
                "add it to the write permission first, if such a consumer retries that way (Celery does)"
            )
        if self.admitted:
            note += f". Its name fits the write permission of {listed(self.admitted, _NAMED_MAX)}"
        return printable(note)


def exchange_for(queue: str, message: RawMessage) -> str:
    """Return the exchange to publish this message to, so that it reaches only `queue`.

    That is the default exchange, "", if the message came from there and would be routed to no other queue. Otherwise it
    is a return exchange.
    """
    original = message.exchange.decode(errors="replace")
    if message.routing_key == queue.encode() and _origin(original) == "" and not _has_copies(message):
        return ""
    return return_exchange(queue, original)


def return_exchange(queue: str, original: str) -> str:
    """Return the name of the queue's return exchange for messages that came from the exchange `original`.

    The name begins with `original`, so that a permission for a prefix covers it. If that is the default or a reserved
    exchange, the name begins with the queue's. `original` may itself be a return exchange: the name does not grow.
    """
    origin = _origin(original)
    stem = _stem(origin or queue)
    if f"{stem}.".startswith(_RESERVED):
        stem = f"_{stem}"
    return f"{stem}.{'default-' if origin == '' else ''}return-{_digest(queue)}"


def exchange_changes(
    queue: str, originals: Iterable[str], permissions: Iterable[Mapping[str, Any]]
) -> list[ExchangeChange]:
    """Return the lasting changes from writing messages of the exchanges `originals` to `queue` via return exchanges.

    `permissions` are the rows of the queue's virtual host. Where a pattern cannot be evaluated here, the worse case is
    assumed. Leave "" out of `originals` if those messages have the queue's name as their only key, because they keep
    the default exchange.
    """
    rows = list(permissions)
    names = {original: return_exchange(queue, original) for original in originals}
    return [exchange_change(queue, old, new, rows) for old, new in sorted(names.items()) if new != old]


def exchange_change(
    queue: str, original: str, exchange: str, permissions: Iterable[Mapping[str, Any]]
) -> ExchangeChange:
    """Work out which accounts lose or gain access when the return exchange `exchange` stands in for `original`."""
    original_name = original or DEFAULT_EXCHANGE
    is_unknown = original.startswith(MOVER_EXCHANGE)  # A mover's temporary exchange hides the application's.
    locked_out = []
    admitted = []
    for row in permissions:
        if row["user"].startswith(MOVER_ACCOUNT):
            continue
        may_write_original = _may(row, "write", original_name)
        may_write_new = _may(row, "write", exchange)
        if (
            not may_write_new
            and (is_unknown or may_write_original is not False)
            and _may(row, "read", queue) is not False
        ):
            locked_out.append(row["user"])
        if may_write_new is not False and not may_write_original and not _may(row, "write", DEFAULT_EXCHANGE):
            admitted.append(row["user"])
    return ExchangeChange(queue, original, exchange, tuple(sorted(locked_out)), tuple(sorted(admitted)))


def _origin(exchange: str) -> str | None:
    """Return the application's exchange that this name stands for, looking through the name of a return exchange.

    Return "" for the default exchange, and None if the exchange is reserved or its name is not known.
    """
    if match := _RETURN_NAME.fullmatch(exchange):
        exchange, default_marker, digest = match.groups()
        if default_marker or digest == _digest(exchange):  # This return exchange is named after its queue.
            return "" if default_marker else None
    return None if exchange.startswith(_RESERVED) else exchange


def _stem(name: str) -> str:
    """Return the name, shortened and without line ends, as the first part of a return exchange's name.

    RabbitMQ drops line ends from a name that is declared, but not from one that is published to.
    """
    return re.sub("[\r\n]", "", name).encode()[:_STEM_BYTES].decode(errors="ignore")


def _digest(queue: str) -> str:
    return hashlib.sha256(queue.encode()).hexdigest()[:12]


def _has_copies(message: RawMessage) -> bool:
    """Tell whether the headers CC or BCC have a routing key other than the message's own."""
    if b"CC" not in message.properties:
        return False
    return any(
        tag != b"A" or any(key != message.routing_key for _, _, key in split_fields(keys, named=False))
        for name, tag, keys in split_fields(split_properties(message.properties).get("headers", b""))
        if name in (b"CC", b"BCC")
    )


def _may(permission: Mapping[str, Any], right: str, name: str) -> bool | None:
    """Tell whether a permission grants this right on this name. Return None if its pattern cannot be evaluated."""
    return pattern_matches(permission[right] or "^$", name)
