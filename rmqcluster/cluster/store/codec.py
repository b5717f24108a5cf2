"""Records to signed JSON and back. Reading is strict; `Malformed` says what is wrong.

Every value carries the format version `v`, `until` when it ends (Unix seconds of Redis's clock), and last `mac`, a
signature over key and value that only holders of the cookie can make: a value that is changed, moved or put
back after its end is ignored. A reader ignores unknown fields, so a newer member may add some;
`fields` says what each may hold.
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
from rmqcluster.cluster.core.remarks import LATER_NOTES, Blocker, QueueNote
from rmqcluster.cluster.core.workload.report import WorkloadReport
from rmqcluster.cluster.store.fields import REMARK_LIMIT, REMARKS_LIMIT, Malformed, Part, maybe, number, seconds
from rmqcluster.cluster.store.workload import stored_gaps

VERSION = 2
VALUE_LIMIT_BYTES = 64 * 1024
MAC = ',"mac":"'

Signed = Announcement | ChangeNote | Claim | Record | Lease | NameOwner | Operation | WorkloadReport | int | float | str


class Foreign(Malformed):
    """This value was not written for this key by a holder of the cookie."""


@dataclass(frozen=True, slots=True)
class Opened:
    """A value that was read, when it expires, and whether a later rmqcluster wrote it."""

    value: Any
    until: float | None
    newer: bool
    foreign: Any = None  # what it would say if it had our signature
    signer: Secret | None = None


def sign(key: str, value: Signed, until: float | None, cookie: Secret) -> str:
    """Compact JSON for `key`; `None` and sets are kept as null and sorted lists."""
    body = _dump(value, until)
    if isinstance(value, Announcement) and len(body) > VALUE_LIMIT_BYTES - 200:
        body = _dump(replace(value, notes=(), findings=()), until)  # rather than exceed the size limit
    return f'{body[:-1]}{MAC}{_mac(key, body, cookie)}"}}'


def open_signed(
    key: str,
    raw: str,
    cookie: Secret | None,
    read: Part,
    others: Sequence[Secret] = (),
    limit_bytes: int = VALUE_LIMIT_BYTES,
) -> Opened:
    """Raises Foreign or Malformed. Without a cookie nothing is verified; `others` are those of a rotation."""
    if len(raw.encode(errors="replace")) > limit_bytes:
        raise Malformed(f"longer than {limit_bytes} bytes")
    head, _, mac = raw.rpartition(MAC)
    body = head + "}"
    cookies = () if cookie is None else (cookie, *others)
    fitting = (one for one in cookies if hmac.compare_digest(f'{_mac(key, body, one)}"}}'.encode(), mac.encode()))
    signer = next(fitting, None)
    if cookies and signer is None:
        raise Foreign("it carries no signature of this cluster")
    found = parsed(body)
    newer = found["v"] > VERSION
    try:
        value = read(found)
    except Malformed:
        if not newer:
            raise
        value = None
    return Opened(value, maybe(seconds)(found.get("until")), newer, signer=signer)


def unsigned(raw: str, read: Part) -> Any:
    """The unsigned value, None if it is not one of ours: only for messages and for caution."""
    try:
        return read(parsed(raw))
    except Malformed:
        return None


def _mac(key: str, body: str, cookie: Secret) -> str:
    return keyed_hash(cookie, "redis", f"{key}\0{body}".encode(errors="surrogatepass"))


def _remarks(said: Announcement) -> dict[str, object]:
    """Each as the text that every release reads, and its kind and its commands beside it."""
    fields: dict[str, object] = {"held": said.held and str(said.held), "held_kind": said.held and said.held.kind}
    if said.held:
        fields["held_commands"] = said.held.commands
    notes = said.notes[:REMARKS_LIMIT]
    lists: dict[str, Sequence[QueueNote | Blocker]] = {"findings": said.findings[:REMARKS_LIMIT]}
    lists["notes"] = [note for note in notes if note.kind not in LATER_NOTES]
    if later := [note for note in notes if note.kind in LATER_NOTES]:
        lists["later_notes"] = later
    for name, remarks in lists.items():
        fields[name] = [printable(str(remark), REMARK_LIMIT) for remark in remarks]
        fields[f"{name}_kinds"] = [remark.kind for remark in remarks]
        if commands := [remark.commands for remark in remarks if isinstance(remark, QueueNote)]:
            fields[f"{name}_commands"] = commands
    return fields


def _dump(value: Signed, until: float | None) -> str:
    content = {"value": value} if isinstance(value, int | float | str) else _plain(value)
    content |= _remarks(value) if isinstance(value, Announcement) else {}
    content |= stored_gaps(value) if isinstance(value, WorkloadReport) else {}
    ends = {} if until is None else {"until": round(until, 3)}
    return json.dumps({"v": VERSION, **content, **ends}, separators=(",", ":"), default=_plain)


def _plain(value: Any) -> Any:
    """One level of a record or set for JSON; `asdict` would deep-copy all of it at every heartbeat."""
    names = getattr(value, "__dataclass_fields__", None)
    return sorted(value) if names is None else {name: getattr(value, name) for name in names}


def parsed(raw: str) -> dict[str, Any]:
    """The JSON object of a record, with its format version. Raises Malformed."""
    try:
        found = parse_json(raw)
    except ValueError:
        raise Malformed("not JSON") from None
    if not isinstance(found, dict) or number(found.get("v")) < 1:
        raise Malformed("not a record with a format version")
    return found
