"""A point's manifest: its summary, and where its documents are. Pure.

A *document* is JSON, such as the definitions or the list of packs. It is stored as a base, which many points share, and
a delta against that. The object begins with a line that has its format, and JSON follows.

A writer that gives up a number leaves an *abandoned* manifest there, so that nobody can complete that point any more.
"""

import re
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass, fields
from datetime import UTC, datetime
from functools import cached_property
from typing import Any, TypeVar

from rmqcluster.backups.model.manifest import Dumped, Manifest
from rmqcluster.backups.model.summary import Pin, PointSummary, RowCount
from rmqcluster.backups.storing.points.deltas import Delta, as_text
from rmqcluster.backups.storing.points.objects import FORMAT, NewerPointFormat, Stored, point_name
from rmqcluster.base.strict_json import parse_json
from rmqcluster.cluster.core.points import Gap

T = TypeVar("T")
_HEAD = re.compile(rb"rmqcluster point format ([0-9]{1,6})\n")


@dataclass(frozen=True, slots=True)
class Document:
    """Where a document is stored."""

    sha256: str  # of its text
    base: Stored | None
    delta: Delta | Stored | None  # A small one is in the manifest itself. None if the document is its base.
    spent_bytes: int = 0  # the sum of all deltas that were uploaded against this base

    @property
    def objects(self) -> list[Stored]:
        return [each for each in (self.base, self.delta) if isinstance(each, Stored)]


@dataclass(frozen=True)
class PointManifest:
    summary: PointSummary
    documents: Mapping[str, Document]
    next_blob: int

    @cached_property
    def objects(self) -> Sequence[Stored]:
        """The objects of its documents."""
        return [stored for document in self.documents.values() for stored in document.objects]


def encode(manifest: PointManifest) -> bytes:
    summary = manifest.summary
    facts = asdict(summary.manifest) | {"at": summary.at.isoformat()}
    documents = {
        name: [document.sha256, document.base, _delta_as_json(document.delta), document.spent_bytes]
        for name, document in manifest.documents.items()
    }
    body = {"summary": asdict(summary) | {"manifest": facts}, "documents": documents, "next_blob": manifest.next_blob}
    return _framed(summary.number, body)


def encode_abandoned(number: int) -> bytes:
    return _framed(number, {"abandoned": True})


def _framed(number: int, body: Mapping[str, object]) -> bytes:
    return b"rmqcluster point format %d\n" % FORMAT + as_text({"name": point_name(number), **body}).encode()


def _delta_as_json(delta: Delta | Stored | None) -> object:
    return {"stored": delta} if isinstance(delta, Stored) else delta


def decode(content: bytes, name: str, place: object) -> PointManifest | None:
    """Parse the manifest that was found under `name`. Return None if it is an abandoned one.

    Raises NewerPointFormat, or ValueError with what is wrong.
    """
    if (head := _HEAD.match(content)) is None:
        raise ValueError("is not the manifest of a point")
    if int(head[1]) > FORMAT:
        raise NewerPointFormat(f"{name} in {place}", int(head[1]))
    try:
        body = parse_json(content[head.end() :])
        written_as = body["name"]
        manifest = None if body.get("abandoned") else _manifest(body)
    except (AttributeError, KeyError, TypeError, ValueError) as error:
        raise ValueError("is not the manifest of a point") from error
    if written_as != name:
        raise ValueError(f"was written as {written_as}, and has been copied or renamed")
    return manifest


def _manifest(body: Any) -> PointManifest:
    summary = body["summary"]
    facts = summary["manifest"]
    database = facts["database"] and _record(Dumped, facts["database"])
    parsed = {
        "manifest": _record(Manifest, facts, at=datetime.fromisoformat(facts["at"]).astimezone(UTC), database=database),
        "counts": {section: RowCount(*count) for section, count in summary["counts"].items()},
        "gaps": tuple(_record(Gap, gap) for gap in summary["gaps"]),
        "pins": tuple(_record(Pin, pin) for pin in summary["pins"]),
        "kept": tuple(summary["kept"]),
    }
    documents = {
        name: Document(sha256, None if base is None else Stored(*base), _parse_delta(delta), spent_bytes)
        for name, (sha256, base, delta, spent_bytes) in body["documents"].items()
    }
    return PointManifest(_record(PointSummary, summary, **parsed), documents, body["next_blob"])


def _parse_delta(value: Any) -> Delta | Stored | None:
    return Stored(*value["stored"]) if isinstance(value, dict) else value


def _record(kind: type[T], values: Mapping[str, Any], **parsed: Any) -> T:
    """Build a dataclass. Fields that a later release has added within this format are ignored."""
    known = {field.name for field in fields(kind)}  # type: ignore[arg-type]
    return kind(**{name: value for name, value in values.items() if name in known} | parsed)
