"""Converts the events of the cluster's history to and from the signed entries of a Redis stream."""

import hmac
import json
import re
from collections.abc import Collection, Mapping
from contextlib import suppress
from dataclasses import asdict, replace

from rmqcluster.base.config.derived import keyed_hash
from rmqcluster.base.config.settings import Secret
from rmqcluster.base.strict_json import parse_json
from rmqcluster.base.text import printable
from rmqcluster.cluster.core.queues.purges import QueueLoss
from rmqcluster.cluster.core.records import Event
from rmqcluster.cluster.core.remarks import Code
from rmqcluster.cluster.store import kept_events
from rmqcluster.cluster.store.fields import NUMBER_LIMIT

TEXT_LIMIT = 1000  # characters
WORD_LIMIT = 200
# The kind that is shown for an event from outside the cluster, or from a release that did not sign its events.
UNSIGNED = "unsigned"
# Stored format: releases up to 0.18.2 left the code of these kinds empty, and those up to 0.6.0 had no codes at all.
# By an event's kind, the tables have a regular expression for the start of its text, and the code that this implies.
# The groups become its `values`.
_LATER_CODES = {
    "operation": (r"([\w-]+) ?([^\s:]+@[^\s:]+|)", Code.OPERATION),
    "warning": (r"(\S+) warning began", Code.WARNING),
    "cleared": (r"(\S+) warning has ended", Code.WARNING),
}
_CODES_BY_TEXT = _LATER_CODES | {
    "RemoveMember": (r"LOST ([^\s:]+):", Code.LOST),
    "SetMaster": (r"master (\S+) \(was (\S+)\)", Code.MOVED),
    "pause": (r"until (.{20})", Code.PAUSED),
    "ReleaseLease": (".*majority", Code.MINORITY),
    "stop": ("stop requested$", Code.STOP_REQUESTED),
    "refused": ("it was requested long before", Code.LATE),
    "done": ("more replicas have to move", Code.UNFINISHED),
    "boot": ("this volume was restored from an older copy", Code.RESTORED),
}
Row = tuple[str, Mapping[str, str] | None]  # a stream entry as redis-py returns it: its ID and its fields


def to_fields(event: Event, key: str, cookie: Secret) -> list[str]:
    """Return the event's field names and values in turn, as XADD takes them, signed for the stream `key`.

    `at` and `id` are left out, because both come from the ID that Redis gives the entry.
    """
    fields = {
        "actor": printable(event.actor, WORD_LIMIT),
        "kind": printable(event.kind, WORD_LIMIT),
        "text": printable(event.text, TEXT_LIMIT),
        "rule": str(event.rule),
        "epoch": str(event.epoch),
        "operation": printable(event.operation, WORD_LIMIT),
        "code": printable(",".join((event.code, *event.values)), TEXT_LIMIT),
    }
    if event.key:
        fields["key"] = event.key
    if event.losses:
        fields["losses"] = json.dumps([asdict(loss) for loss in event.losses])
    return [text for pair in {**fields, "mac": _mac(fields, key, cookie)}.items() for text in pair]


def _mac(fields: Mapping[str, str], key: str, cookie: Secret) -> str:
    return keyed_hash(cookie, "redis event", json.dumps([key, sorted(fields.items())]).encode())


def _is_signed(row: Mapping[str, str], key: str, cookies: Collection[Secret]) -> bool:
    fields = dict(row)
    mac = fields.pop("mac", "").encode(errors="replace")
    return any(hmac.compare_digest(_mac(fields, key, cookie).encode(), mac) for cookie in cookies)


def signed_again(row: Mapping[str, str], key: str, accepted: Collection[Secret], cookie: Secret) -> Mapping[str, str]:
    """Return the entry's fields signed with `cookie`, or unchanged if none of the `accepted` cookies signed them."""
    fields = {name: text for name, text in row.items() if name != "mac"}
    return {**fields, "mac": _mac(fields, key, cookie)} if _is_signed(row, key, accepted) else row


def from_row(row: Row, key: str, cookie: Secret | None, others: Collection[Secret] = ()) -> Event:
    """Decode an entry of the stream `key`, which must be signed with `cookie` or one of the `others`.

    An entry without a valid signature gets the kind UNSIGNED, and loses its operation and its code. It is never left
    out, because readers continue from the ID of the last event that they got. Without a `cookie`, nothing is verified.
    """
    row_id = row[0]
    fields = dict(row[1] or {})
    is_signed = cookie is None or _is_signed(fields, key, (cookie, *others))
    code, *values = printable(fields.get("code", "") if is_signed else "", TEXT_LIMIT).split(",")
    event = Event(
        actor=printable(fields.get("actor", "?"), WORD_LIMIT),
        kind=printable(fields.get("kind", "?"), WORD_LIMIT) if is_signed else UNSIGNED,
        text=printable(fields.get("text", ""), TEXT_LIMIT),
        rule=_number(fields.get("rule", "")),
        epoch=_number(fields.get("epoch", "")),
        operation=printable(fields.get("operation", ""), WORD_LIMIT) if is_signed else "",
        at=_number(row_id.partition("-")[0]) / 1000,
        id=row_id,
        code=code,
        values=tuple(values),
        key=printable(fields.get("key", ""), WORD_LIMIT) if is_signed else "",
        losses=_losses(fields["losses"]) if is_signed and "losses" in fields else (),
    )
    lacks_code = "code" not in fields or (not code and event.kind in _LATER_CODES)
    return with_code(event) if lacks_code else event


def with_code(event: Event) -> Event:
    """Return an event that was stored without a code, with the code and values that its kind and text imply, if any."""
    phrase, code = _CODES_BY_TEXT.get(event.kind, ("", ""))
    match = re.match(phrase, event.text)
    return replace(event, code=code, values=match.groups()) if match else event


def _losses(text: str) -> tuple[QueueLoss, ...]:
    with suppress(ValueError):
        return kept_events.losses(parse_json(text))
    return ()


def _number(text: str) -> int:
    """Parse a whole number, and return 0 for any other text or for one with too many digits."""
    is_usable = text.isascii() and text.isdigit() and len(text) <= len(str(NUMBER_LIMIT))
    return int(text) if is_usable else 0
