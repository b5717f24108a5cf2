"""Encodes records as signed JSON for Redis, and verifies and decodes them.

Besides the record's fields, a value has:

- `v`, the version of the format;
- `until`, if it expires: the time at which it does, in Unix seconds by Redis' clock;
- `mac`, always last: a signature over key and value, which only holders of the Erlang cookie can make.

So a value is ignored if it was edited, copied to another key, or put back after it expired. Decoding is strict, and
`Malformed` says what is wrong; `fields.py` says what each field may hold. Unknown fields are ignored, so that a later
release can add some.
"""

import hmac
import json
from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Any

from rmqcluster.base.config.derived import keyed_hash
from rmqcluster.base.config.settings import Secret
from rmqcluster.base.strict_json import parse_json
from rmqcluster.base.text import printable
from rmqcluster.cluster.core.model import Announcement, ChangeNote, Claim, Lease, NameOwner, Record
from rmqcluster.cluster.core.operations import Operation
from rmqcluster.cluster.core.points import PointsRecord
from rmqcluster.cluster.core.remarks import parts_of
from rmqcluster.cluster.core.workload.report import WorkloadReport
from rmqcluster.cluster.store.fields import REMARK_LIMIT, REMARKS_LIMIT, Malformed, Part, maybe, number, seconds

VERSION = 2
VALUE_LIMIT_BYTES = 64 * 1024
MAC = ',"mac":"'

Plain = int | float | str | list[Any]  # stored in the field `value`
Signed = (
    Announcement | ChangeNote | Claim | Record | Lease | NameOwner | Operation | PointsRecord | WorkloadReport | Plain
)


class Foreign(Malformed):
    """The value lacks a valid signature: no holder of our cookie wrote it for this key."""


@dataclass(frozen=True, slots=True)
class Opened:
    """A decoded value, with what its envelope says about it."""

    value: Any  # None if it cannot be used
    until: float | None  # when it expires, in Unix seconds; None if it never does
    newer: bool  # a later release wrote it, in a later version of the format
    foreign: Any = None  # the content of a value that was rejected for its signature
    signer: Secret | None = None  # the cookie whose signature it has


def sign(key: str, value: Signed, until: float | None, cookie: Secret) -> str:
    """Encode `value` as compact JSON, signed for the Redis key `key`. Sets become sorted lists."""
    body = _dump(value, until)
    if isinstance(value, Announcement) and len(body) > VALUE_LIMIT_BYTES - 200:
        # Readers reject a value over the size limit, so drop the parts that matter least.
        body = _dump(replace(value, notes=(), findings=()), until)
    return f'{body[:-1]}{MAC}{_mac(key, body, cookie)}"}}'


def open_signed(
    key: str,
    raw: str,
    cookie: Secret | None,
    read: Part,
    others: Sequence[Secret] = (),
    limit_bytes: int = VALUE_LIMIT_BYTES,
) -> Opened:
    """Verify the signature of the text `raw` that was stored under `key`, and decode it with `read`.

    During a cookie rotation, the signatures of `others` are accepted too. Without a `cookie`, nothing is verified.
    Raises Foreign for a wrong signature, and Malformed for anything else. If a value in a later format cannot be
    decoded, that is no error: its `value` is None.
    """
    if len(raw.encode(errors="replace")) > limit_bytes:
        raise Malformed(f"longer than {limit_bytes} bytes")
    head, _, mac = raw.rpartition(MAC)
    body = head + "}"
    cookies = () if cookie is None else (cookie, *others)
    matching_cookies = (
        candidate
        for candidate in cookies
        if hmac.compare_digest(f'{_mac(key, body, candidate)}"}}'.encode(), mac.encode())
    )
    signer = next(matching_cookies, None)
    if cookies and signer is None:
        raise Foreign("it carries no signature of this cluster")
    document = parsed(body)
    is_newer = document["v"] > VERSION
    try:
        value = read(document)
    except Malformed:
        if not is_newer:
            raise
        value = None
    return Opened(value, maybe(seconds)(document.get("until")), is_newer, signer=signer)


def unsigned(raw: str, read: Part) -> Any:
    """Decode a value without checking its signature, or return None if it is malformed.

    The result must grant nothing. It may be used only in messages, and as a reason for caution.
    """
    try:
        return read(parsed(raw))
    except Malformed:
        return None


def _mac(key: str, body: str, cookie: Secret) -> str:
    return keyed_hash(cookie, "redis", f"{key}\0{body}".encode(errors="surrogatepass"))


def _remark_fields(announcement: Announcement) -> dict[str, object]:
    """Return the JSON fields for an announcement's *remarks*: its hold, queue notes and blockers (`findings`).

    Each remark is stored as plain text, with its kind and its parts in parallel fields.
    """
    hold = announcement.held
    notes, findings = announcement.notes[:REMARKS_LIMIT], announcement.findings[:REMARKS_LIMIT]
    return {
        "held": hold and str(hold),
        "held_kind": hold and hold.kind,
        "held_parts": hold and parts_of(hold),
        "notes": [printable(str(note), REMARK_LIMIT) for note in notes],
        "notes_kinds": [note.kind for note in notes],
        "notes_parts": [parts_of(note, REMARK_LIMIT) for note in notes],
        "findings": [printable(str(finding), REMARK_LIMIT) for finding in findings],
        "findings_kinds": [finding.kind for finding in findings],
    }


def _dump(value: Signed, until: float | None) -> str:
    """Encode `value` as JSON with its format version and expiry, but without a signature."""
    content = {"value": value} if isinstance(value, int | float | str | list) else _plain(value)
    content |= _remark_fields(value) if isinstance(value, Announcement) else {}
    expiry = {} if until is None else {"until": round(until, 3)}
    return json.dumps({"v": VERSION, **content, **expiry}, separators=(",", ":"), default=_plain)


def _plain(value: Any) -> Any:
    """Convert a dataclass to a dict, or a set to a sorted list, one level deep.

    `asdict` would make a deep copy of the whole announcement at every heartbeat.
    """
    names = getattr(value, "__dataclass_fields__", None)
    return sorted(value) if names is None else {name: getattr(value, name) for name in names}


def parsed(raw: str) -> dict[str, Any]:
    """Parse `raw` as a JSON object that has a format version. Raises Malformed if it is anything else."""
    try:
        document = parse_json(raw)
    except ValueError:
        raise Malformed("not JSON") from None
    if not isinstance(document, dict) or number(document.get("v")) < 1:
        raise Malformed("not a record with a format version")
    return document
