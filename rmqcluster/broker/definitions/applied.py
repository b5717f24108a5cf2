"""The definitions that were applied last, as the cluster's own record keeps them. Pure.

They outrank the files that members were started with, so a restart does not undo them. The record is exported with
every backup and policy makers can read it, so it holds digests in place of passwords and of parameters' values.
They can write it too, so it is signed. Earlier releases did not sign: such a record is read, and nothing is imported
on its word alone.
"""

import base64
import json
import zlib
from collections.abc import Mapping
from dataclasses import asdict, dataclass, field
from typing import Any

from rmqcluster.base.config.derived import keyed_hash
from rmqcluster.base.config.settings import Secret
from rmqcluster.base.config.signatures import SIGNATURE, Signer
from rmqcluster.base.strict_json import parse_json
from rmqcluster.broker.definitions import rows
from rmqcluster.broker.definitions.reading import Definitions
from rmqcluster.cluster.core.differences import MemberFiles

FILES_MAX = 16
_BYTES_MAX = 32 * 1024 * 1024  # unpacked; a definitions file has at most 1 MiB
PASSWORD_DIGEST = "password_digest"  # noqa: S105 - a field: "COOKIE:PASSWORD", both hashed under the cookie


@dataclass(frozen=True, slots=True)
class DefinitionsSource:
    """What an operator edits: the file's content, and RMQCLUSTER_QUORUM_VHOSTS."""

    definitions: Definitions | None = field(repr=False)
    quorum_vhosts: tuple[str, ...] = ()

    @property
    def fingerprint(self) -> str:
        return rows.digest([self.definitions, self.quorum_vhosts], slow=True)

    def sealed(self, cookie: Secret) -> "DefinitionsSource":
        sections = (self.definitions or {}).items()
        kept = {section: [sealed(section, row, cookie) for row in listed] for section, listed in sections}
        return DefinitionsSource(None if self.definitions is None else kept, self.quorum_vhosts)


@dataclass(frozen=True, slots=True)
class Applied:
    """`digests`, `pending` and `left` name rows by their key."""

    source: DefinitionsSource  # sealed
    files: tuple[str, ...]  # its fingerprint, then those of the files that it supersedes
    held: tuple[str, ...] = ()  # those of them that members have had ever since
    digests: Mapping[str, str] = field(default_factory=dict)  # a wanted row with another one was edited
    pending: tuple[str, ...] = ()  # edits that have not taken effect, such as a conversion
    left: tuple[str, ...] = ()  # applied once, no longer wanted, and still there

    def as_text(self) -> str:
        return base64.b64encode(zlib.compress(json.dumps(asdict(self)).encode())).decode()

    def as_fields(self, signer: Signer | None) -> dict[str, str]:
        """Its part of the record."""
        text = self.as_text()
        return {"applied": text, **({SIGNATURE: signer.sign(text)} if signer else {})}

    def outranks(self, fingerprint: str, members: MemberFiles) -> bool:
        """Do these definitions hold for a member with that file? Not once all members have gone back to it."""
        went_back = members.are_all and members.files == {fingerprint} and fingerprint not in self.held
        return fingerprint in self.files[1:] and not went_back

    def still_held(self, members: MemberFiles) -> tuple[str, ...]:
        return tuple(file for file in self.held if file in members.files or not members.are_all)


def read(record: Mapping[str, Any]) -> Applied | None:
    """None if an earlier release wrote the record, or it is malformed. See also `is_signed`."""
    try:
        kept = parse_json(zlib.decompressobj().decompress(base64.b64decode(record["applied"]), _BYTES_MAX))
        source = DefinitionsSource(kept["source"]["definitions"], tuple(kept["source"]["quorum_vhosts"]))
        files, held, pending, left = (tuple(kept[name]) for name in ("files", "held", "pending", "left"))
        digests = dict(kept["digests"])
    except (KeyError, TypeError, ValueError, zlib.error):
        return None
    texts = (*files, *held, *pending, *left, *digests, *digests.values(), *source.quorum_vhosts)
    is_well_formed = bool(files) and all(isinstance(text, str) for text in texts)
    return Applied(source, files, held, digests, pending, left) if is_well_formed else None


def is_signed(record: Mapping[str, Any], signer: Signer) -> bool:
    return signer.has_signed(record.get("applied"), record.get(SIGNATURE))


def stamp_in(record: object) -> tuple[str, tuple[str, ...]]:
    """The stamp, and the origins that it covers. Any administrator may have set the record."""
    fields = record if isinstance(record, Mapping) else {}
    stamp, covers = fields.get("stamp"), fields.get("covers")
    origins = tuple(map(str, covers[:FILES_MAX])) if isinstance(covers, list) else ()
    return stamp if isinstance(stamp, str) else "", origins


def lineage(fingerprint: str, before: Applied | None, held: tuple[str, ...]) -> tuple[str, ...]:
    """`Applied.files` after that file was applied. The oldest that no member has are forgotten first."""
    return tuple(dict.fromkeys((fingerprint, *held, *(before.files if before else ()))))[:FILES_MAX]


def sealed(section: str, row: rows.Row, cookie: Secret) -> dict[str, Any]:
    """`rows.sealed`, also for an account that is given with its plain password."""
    kept = rows.sealed(section, row)
    if section == "users" and "password" in kept:
        password = str(kept.pop("password")).encode(errors="surrogatepass")
        kept[PASSWORD_DIGEST] = ":".join(keyed_hash(cookie, "applied password", part)[:12] for part in (b"", password))
    return kept
