"""Converts the events of the lasting history to and from lines of JSON, and signs what members send of it.

The same lines are in a member's files, and in its answers to its peers and to commands. An answer's signature covers a
*nonce* that the asker has chosen, so an old one cannot be played back.
"""

import hmac
import json
from collections.abc import Collection
from contextlib import suppress
from dataclasses import asdict
from typing import Any

from rmqcluster.base.config.derived import keyed_hash
from rmqcluster.base.config.settings import Secret
from rmqcluster.base.strict_json import parse_json
from rmqcluster.cluster.core.queues.purges import LossKind, QueueLoss
from rmqcluster.cluster.core.records import Event
from rmqcluster.cluster.store.fields import Malformed, amount, each, flag, maybe, number, one_of, record, seconds, text


def _name(value: Any) -> str:
    """Validate a name that a user has chosen. It is not escaped, since a printed command has to quote it exactly."""
    if not isinstance(value, str) or len(value) > 1024:
        raise Malformed("is not a name")
    return value


losses = each(
    record(
        QueueLoss,
        {text: "id node", one_of(LossKind): "kind", seconds: "at", _name: "vhost queue account"}
        | {maybe(amount): "messages", flag: "is_classic"},
    )
)
_event = record(
    lambda actor="", kind="", text="", **others: Event(actor, kind, text, **others),
    {seconds: "at"},
    {text: "actor kind text id key operation code", number: "rule epoch", each(text): "values", losses: "losses"},
)


def to_line(event: Event) -> str:
    """Return the event as one line of ASCII, without its empty fields."""
    return json.dumps({name: value for name, value in asdict(event).items() if value}, separators=(",", ":")) + "\n"


def from_lines(lines: str) -> list[Event]:
    """Decode and escape the events in these lines. A damaged line is skipped."""
    events = []
    for line in lines.splitlines():
        with suppress(ValueError):
            events.append(_event(parse_json(line)))
    return events


def signature(content: str, subject: str, nonce: str, cookie: Secret) -> str:
    """Sign the answer to a question about `subject`, which is a day, or "" for the list of days."""
    return keyed_hash(cookie, "history", json.dumps([nonce, subject, content]).encode())


def is_signed(content: str, subject: str, nonce: str, given: str, cookies: Collection[Secret]) -> bool:
    expected = (signature(content, subject, nonce, cookie) for cookie in cookies)
    return any(hmac.compare_digest(text.encode(), given.encode(errors="replace")) for text in expected)
