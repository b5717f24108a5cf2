"""The objects of a repository: their names, and how they are encrypted and checked. Pure.

    format.json                  the format's number and the key's fingerprint, in plain text
    points/NUMBER                a point's manifest, which is written last and never changed; see `manifests.py`
    packs/NUMBER-RANDOM-ORIGIN   blobs, or a part of a document, uploaded for the point NUMBER; later ones share it

Manifests and packs are compressed with zlib and then encrypted with age. A manifest contains its own name, and the
SHA-256 of everything that it needs. So no object can stand in for another.
"""

import hashlib
import json
import re
import secrets
import zlib
from datetime import datetime
from typing import NamedTuple

from rmqcluster.base.strict_json import parse_json
from rmqcluster.deploy.backups.keys import BackupKey, Undecryptable
from rmqcluster.errors import CommandFailed

FORMAT = 1
LABEL = "format.json"
POINTS = "points"
PACKS = "packs"
_NUMBER = r"(?:[0-9]{10}|[1-9][0-9]{10,})"
_NAME = re.compile(rf"{POINTS}/{_NUMBER}|{PACKS}/{_NUMBER}-[0-9a-f]{{16}}(?:-[0-9a-f]{{12}})?")
_SAMPLE_BYTES = 64 * 1024


class Damaged(CommandFailed):
    """The object `name` is missing, or is not what was written under that name."""

    def __init__(self, place: object, name: str, problem: str) -> None:
        super().__init__(f"{name} in {place} {problem}")
        self.name = name


class ForeignRepository(CommandFailed):
    """A repository was written with another key."""


class NewerPointFormat(CommandFailed):
    """A later release has written to a repository."""

    def __init__(self, subject: object, number: int) -> None:
        super().__init__(f"{subject} has format {number}, and this version reads up to {FORMAT}. Update rmqcluster")


class Stored(NamedTuple):
    """A reference to an object in `packs/`, with the size and the hash of its encrypted bytes."""

    name: str
    size: int
    sha256: str

    def matches(self, data: bytes) -> bool:
        return hashlib.sha256(data).hexdigest() == self.sha256


def point_name(number: int) -> str:
    return f"{POINTS}/{number:010d}"


def origin(place: str, newest_at: datetime | None) -> str:
    """Return the end of the names of packs that are uploaded to this place while its newest point has this time."""
    return hashlib.sha256(f"{place!a} {newest_at and newest_at.timestamp()}".encode()).hexdigest()[:12]


def new_reference(number: int, origin: str, data: bytes) -> Stored:
    """Give an object for the point `number` a name that no other writer will choose."""
    name = f"{PACKS}/{number:010d}-{secrets.token_hex(8)}-{origin}"
    return Stored(name, len(data), hashlib.sha256(data).hexdigest())


def is_ours(name: str) -> bool:
    """Tell whether a manifest or a pack could have this name. Other files are never touched."""
    return _NAME.fullmatch(name) is not None


def number_of(name: str) -> int:
    """Return the number of the point for which a manifest or a pack was written."""
    return int(name.partition("/")[2].partition("-")[0])


def compressed(data: bytes) -> bytes:
    """Compress quickly, and not at all if a sample shows that it would gain little."""
    middle = max(0, len(data) - _SAMPLE_BYTES) // 2
    sample = data[middle : middle + _SAMPLE_BYTES]
    tried = zlib.compress(sample, 1)
    if len(tried) >= 0.9 * len(sample):
        return zlib.compress(data, 0)
    return tried if len(sample) == len(data) else zlib.compress(data, 1)


def sealed(key: BackupKey, data: bytes) -> bytes:
    return key.encrypt(compressed(data))


def unsealed(key: BackupKey, data: bytes) -> bytes:
    """Raises Undecryptable."""
    try:
        return zlib.decompress(key.decrypt(data))
    except zlib.error as error:
        raise Undecryptable("it is not an object of a repository") from error


class RepositoryLabel(NamedTuple):
    format: int
    fingerprint: str  # of the key
    cluster_id: str  # "" if unknown


def label(key: BackupKey, cluster_id: str = "") -> bytes:
    fields = {"rmqcluster_points_format": FORMAT, "key": key.fingerprint}
    return json.dumps(fields | ({"cluster": cluster_id} if cluster_id else {})).encode() + b"\n"


def parse_label(data: bytes) -> RepositoryLabel | None:
    """Return what a label says, or None if it is damaged."""
    try:
        fields = parse_json(data)
        return RepositoryLabel(
            int(fields["rmqcluster_points_format"]), str(fields.get("key")), str(fields.get("cluster", ""))
        )
    except (KeyError, TypeError, ValueError, OverflowError):
        return None
