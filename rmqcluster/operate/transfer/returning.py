"""The exchange through which a message is written to a queue, and what that changes for applications. Pure.

A delivery names the exchange that the message was last published to, and some consumers publish to that again, as
Celery does to retry. AMQP cannot address one queue through an exchange that has, or may get, other bindings. So the
message goes through a return exchange: a fanout that is bound only to that queue, and stays.
"""

import hashlib
import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Any

from rmqcluster.base.text import printable
from rmqcluster.broker.definitions.patterns import pattern_matches
from rmqcluster.cluster.core.queues.helpers import MOVER_ACCOUNT, MOVER_EXCHANGE
from rmqcluster.cluster.core.upkeep import listed
from rmqcluster.operate.transfer.content import RawMessage, split_fields, split_properties

DEFAULT_EXCHANGE = "amq.default"  # as permissions call it
_RETURN_NAME = re.compile(r"(.*)\.(default-)?return-([0-9a-f]{12})", re.DOTALL)
_RESERVED = ("amq.", MOVER_EXCHANGE)  # the first cannot be declared, and the second is swept
_STEM_BYTES = 220  # of 255
_NAMED_MAX = 10


@dataclass(frozen=True, slots=True)
class ExchangeChange:
    """Messages of the exchange `original` are delivered from `queue` with the name `exchange`."""

    queue: str
    original: str  # empty for the default exchange
    exchange: str
    locked_out: tuple[str, ...]  # accounts that read the queue, and may write to the original but not to this one
    admitted: tuple[str, ...]  # accounts that may write to this one, but neither to the original nor to the default

    def __str__(self) -> str:
        original = f"the exchange {self.original}" if self.original else "the default exchange"
        words = (
            f"{self.queue} delivers the messages of {original} with the exchange name {self.exchange}. "
            "That exchange stays, and leads only to this queue"
        )
        if self.locked_out:
            words += (
                f". A retry that is published to it is refused for {listed(self.locked_out, _NAMED_MAX)}: "
                "add it to the write permission first, if such a consumer retries that way (Celery does)"
            )
        if self.admitted:
            words += f". Its name fits the write permission of {listed(self.admitted, _NAMED_MAX)}"
        return printable(words)


def exchange_for(queue: str, message: RawMessage) -> str:
    """The default exchange, "", if the message came from there and would reach only `queue`; else a return exchange."""
    original = message.exchange.decode(errors="replace")
    if message.routing_key == queue.encode() and _origin(original) == "" and not _has_copies(message):
        return ""
    return return_exchange(queue, original)


def return_exchange(queue: str, original: str) -> str:
    """It begins as `original` does, or else as the queue, so that a permission for a prefix covers it.

    `original` may be a return exchange itself: the name does not grow.
    """
    origin = _origin(original)
    stem = _stem(origin or queue)
    if f"{stem}.".startswith(_RESERVED):
        stem = f"_{stem}"
    return f"{stem}.{'default-' if origin == '' else ''}return-{_digest(queue)}"


def is_return_exchange(name: str) -> bool:
    return _RETURN_NAME.fullmatch(name) is not None


def exchange_changes(
    queue: str, originals: Iterable[str], permissions: Iterable[Mapping[str, Any]]
) -> list[ExchangeChange]:
    """What remains of writing messages of these exchanges to `queue` through return exchanges.

    `permissions` are the rows of the queue's virtual host. A pattern that cannot be read here counts against us.
    Leave out "" if those messages have the queue's name as their only key: they keep the default exchange.
    """
    rows, names = list(permissions), {original: return_exchange(queue, original) for original in originals}
    return [exchange_change(queue, old, new, rows) for old, new in sorted(names.items()) if new != old]


def exchange_change(
    queue: str, original: str, exchange: str, permissions: Iterable[Mapping[str, Any]]
) -> ExchangeChange:
    before, is_unknown = original or DEFAULT_EXCHANGE, original.startswith(MOVER_EXCHANGE)
    locked_out, admitted = [], []
    for row in permissions:
        if row["user"].startswith(MOVER_ACCOUNT):
            continue
        could, can = _may(row, "write", before), _may(row, "write", exchange)
        if not can and (is_unknown or could is not False) and _may(row, "read", queue) is not False:
            locked_out.append(row["user"])
        if can is not False and not could and not _may(row, "write", DEFAULT_EXCHANGE):
            admitted.append(row["user"])
    return ExchangeChange(queue, original, exchange, tuple(sorted(locked_out)), tuple(sorted(admitted)))


def _origin(exchange: str) -> str | None:
    """The application's exchange behind this name: "" for the default one, None if its name is of no use."""
    if parts := _RETURN_NAME.fullmatch(exchange):
        exchange, default, digest = parts.groups()
        if default or digest == _digest(exchange):  # named after its queue
            return "" if default else None
    return None if exchange.startswith(_RESERVED) else exchange


def _stem(name: str) -> str:
    """RabbitMQ drops line ends from a name that is declared, but not from one that is published to."""
    return re.sub("[\r\n]", "", name).encode()[:_STEM_BYTES].decode(errors="ignore")


def _digest(queue: str) -> str:
    return hashlib.sha256(queue.encode()).hexdigest()[:12]


def _has_copies(message: RawMessage) -> bool:
    """Do its headers CC and BCC have a key other than its own?"""
    if b"CC" not in message.properties:
        return False
    return any(
        tag != b"A" or any(key != message.routing_key for _, _, key in split_fields(keys, named=False))
        for name, tag, keys in split_fields(split_properties(message.properties).get("headers", b""))
        if name in (b"CC", b"BCC")
    )


def _may(permission: Mapping[str, Any], right: str, name: str) -> bool | None:
    return pattern_matches(permission[right] or "^$", name)
