"""The definitions that were applied last, as the cluster's own record keeps them. Pure.

They outrank the files that members were started with, so a restart does not undo them. The record is exported with
every backup and policy makers can read it, so it holds digests in place of passwords and of parameters' values.
"""

import base64
import json
import zlib
from collections.abc import Mapping
from dataclasses import asdict, dataclass, field
from typing import Any

from rmqcluster.broker.definitions import rows
from rmqcluster.broker.definitions.reading import Definitions
from rmqcluster.config.derived import keyed_hash
from rmqcluster.config.settings import Secret
from rmqcluster.core.differences import MemberFiles
from rmqcluster.strict_json import parse_json

FILES_MAX = 16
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

    def outranks(self, fingerprint: str, members: MemberFiles) -> bool:
        """Do these definitions hold for a member with that file? Not once all members have gone back to it."""
        went_back = members.are_all and members.files == {fingerprint} and fingerprint not in self.held
        return fingerprint in self.files[1:] and not went_back

    def still_held(self, members: MemberFiles) -> tuple[str, ...]:
        return tuple(file for file in self.held if file in members.files or not members.are_all)


def read(record: Mapping[str, Any]) -> Applied | None:
    """None if an earlier release wrote the record, or an administrator has changed it."""
    try:
        kept = parse_json(zlib.decompress(base64.b64decode(record["applied"])))
        source = DefinitionsSource(kept["source"]["definitions"], tuple(kept["source"]["quorum_vhosts"]))
        files, held, pending, left = (tuple(kept[name]) for name in ("files", "held", "pending", "left"))
        return Applied(source, files, held, dict(kept["digests"]), pending, left)
    except (KeyError, TypeError, ValueError, zlib.error):
        return None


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
