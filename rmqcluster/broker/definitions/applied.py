"""The definitions that were applied last, as the cluster stores them in its *record*, a global parameter. Pure.

They take precedence over the files that members were started with, so that a restart does not undo them. Each file is
recognised by its *fingerprint*.

A superseded file is *held* if, ever since the definitions were last applied, some member has had it or may have had it.
That tells two cases apart in which all members have the same superseded file. If it is held, they may simply not have
been given the new one yet, and the applied definitions stay in force. If it is not, the operator has gone back to that
file, and it comes into force again. The word has nothing to do with a node that is held for the operator.

The record is exported with every backup, and any policymaker can read it. So it is *sealed*: it holds digests in place
of passwords and of the values of parameters. Policymakers can write it too, so it is signed. A record without a
signature, as earlier releases wrote it, is still read, but is never the only reason for an import.

The record also stores the applications' accounts that were applied without a restart. They take precedence over the
accounts that members were started with, exactly as applied definitions do over files.
They have fingerprints of their own, because these are keyed with the cookie, while a file's fingerprint has to outlast
a new cookie.
"""

import base64
import json
import zlib
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from dataclasses import fields as dataclass_fields
from typing import Any

from rmqcluster.base.config.derived import keyed_hash
from rmqcluster.base.config.settings import Account, Rights, Secret
from rmqcluster.base.config.signatures import SIGNATURE, Signer
from rmqcluster.base.strict_json import parse_json
from rmqcluster.broker.definitions import hashing, rows
from rmqcluster.broker.definitions.reading import Definitions, compactor
from rmqcluster.cluster.core.differences import MemberFiles
from rmqcluster.errors import TooLarge

FILES_MAX = 16  # how many fingerprints the record keeps
_BYTES_MAX = 32 * 1024 * 1024  # the limit for the decompressed record
# The field that replaces a plain password. It has two hashes that are keyed with the cookie, joined by a colon: one
# of the empty string, which identifies the cookie, and one of the password.
PASSWORD_DIGEST = "password_digest"  # noqa: S105 - the name of a field


class SealedPassword(Secret):
    """Stands in for a password of which only the digest is known. Its account can be compared, but not imported."""


@dataclass(frozen=True, slots=True)
class AppliedApplications:
    """The applications' accounts that are in force, with their history."""

    accounts: tuple[tuple[str, str, str], ...]  # the name, the password's digest, and the own vhost or ""
    fingerprints: tuple[str, ...]  # their own, followed by those of the accounts that they supersede
    held: tuple[str, ...] = ()  # those of the superseded ones that are held

    @classmethod
    def from_json(cls, stored: Mapping[str, Any]) -> "AppliedApplications":
        """Build this from its JSON object. Raises KeyError, TypeError or ValueError if that is malformed."""
        accounts = tuple((str(name), str(digest), str(vhost)) for name, digest, vhost in stored["accounts"])
        in_force, *superseded = map(str, stored["fingerprints"])
        return cls(accounts, (in_force, *superseded), tuple(map(str, stored["held"])))

    @property
    def sealed_accounts(self) -> tuple[Account, ...]:
        return tuple(
            Account(name, SealedPassword(digest), Rights.APPLICATION, vhost or None)
            for name, digest, vhost in self.accounts
        )

    def outranks(self, fingerprint: str, members: MemberFiles) -> bool:
        """Tell whether these accounts have superseded those with this fingerprint, and not all members went back."""
        went_back = members.are_all and members.applications == {fingerprint} and fingerprint not in self.held
        return fingerprint in self.fingerprints[1:] and not went_back

    def after_provisioning(self, fingerprint: str, members: MemberFiles) -> "AppliedApplications | None":
        """Return what a member whose own accounts have this fingerprint has to record. None if those replace these."""
        if fingerprint != self.fingerprints[0] and not self.outranks(fingerprint, members):
            return None
        held = tuple(other for other in self.held if other in members.applications or not members.are_all)
        return replace(self, held=held)


def fingerprint_of(applications: Iterable[Account], cookie: Secret) -> str:
    """Return a hash of these accounts. Members announce it, so it is of no use without the cookie."""
    described = sorted([account.name, account.vhost or "", account.password.value] for account in applications)
    return keyed_hash(cookie, "applications", json.dumps(described).encode())[:16]


@dataclass(frozen=True, slots=True)
class DefinitionsSource:
    """What an operator edits: the content of the definitions file, and RMQCLUSTER_QUORUM_VHOSTS."""

    definitions: Definitions | None = field(repr=False)
    quorum_vhosts: tuple[str, ...] = ()

    @property
    def fingerprint(self) -> str:
        return rows.digest([hashing.as_written(self.definitions), self.quorum_vhosts], slow=True)

    def sealed(self, cookie: Secret) -> "DefinitionsSource":
        """Return a copy with digests in place of all secrets."""
        sections = (self.definitions or {}).items()
        sealed_sections = {
            section: [sealed(section, row, cookie) if rows.secret_field(section, row) else row for row in section_rows]
            for section, section_rows in sections
        }
        return DefinitionsSource(None if self.definitions is None else sealed_sections, self.quorum_vhosts)


@dataclass(frozen=True, slots=True)
class Applied:
    """The last applied definitions, with their history. `digests`, `pending` and `left` name rows by their key."""

    source: DefinitionsSource  # with its secrets sealed
    files: tuple[str, ...]  # its fingerprint, followed by those of the files that it supersedes
    held: tuple[str, ...] = ()  # the fingerprints of the superseded files that are held; see the top of this file
    digests: Mapping[str, str] = field(default_factory=dict)  # A wanted row with another digest has been edited.
    pending: tuple[str, ...] = ()  # edits that have not taken effect, such as a conversion
    left: tuple[str, ...] = ()  # leftovers: rows that were applied once, are no longer wanted, and still exist
    applications: AppliedApplications | None = None  # None if the members' own accounts are in force

    def as_text(self) -> str:
        """Return this as compressed JSON in base64. Raises TooLarge if `read` would refuse it."""
        text = json.dumps(self, default=_fields_of).encode()
        if len(text) > _BYTES_MAX:
            raise TooLarge(
                f"the record of the definitions would have {len(text):,} bytes, and the limit is {_BYTES_MAX:,}. "
                "Let applications declare some of the queues instead"
            )
        return base64.b64encode(zlib.compress(text)).decode()

    def as_fields(self, signer: Signer | None) -> dict[str, str]:
        """Return the fields that store this in the record, with a signature if there is a `signer`."""
        text = self.as_text()
        return {"applied": text, **({SIGNATURE: signer.sign(text)} if signer else {})}

    def outranks(self, fingerprint: str, members: MemberFiles) -> bool:
        """Tell whether these definitions take precedence over a member's file with this fingerprint.

        They do if they have superseded that file, unless all members have since gone back to it.
        """
        went_back = members.are_all and members.files == {fingerprint} and fingerprint not in self.held
        return fingerprint in self.files[1:] and not went_back

    def still_held(self, members: MemberFiles) -> tuple[str, ...]:
        """Return those of `held` that some member still has. While any member's file is unknown, return them all."""
        return tuple(file for file in self.held if file in members.files or not members.are_all)


def _fields_of(instance: Any) -> dict[str, object]:
    """Return a dataclass's fields by name. `asdict` would copy every row."""
    return {entry.name: getattr(instance, entry.name) for entry in dataclass_fields(instance)}


def _unless_in_vhost(parsed: dict[str, Any]) -> object:
    return None if "vhost" in parsed else parsed


def read(record: Mapping[str, Any], *, with_definitions: bool = True) -> Applied | None:
    """Return the applied definitions in the record, or None if it is malformed or predates them.

    The signature is not checked; see `is_signed`. Without `with_definitions`, the source has none: their rows take
    most of the memory, and are dropped as they are parsed.
    """
    try:
        text = zlib.decompressobj().decompress(base64.b64decode(record["applied"]), _BYTES_MAX).decode()
        stored = parse_json(text, object_hook=compactor() if with_definitions else _unless_in_vhost)
        definitions = stored["source"]["definitions"]
        source = DefinitionsSource(definitions if with_definitions else None, tuple(stored["source"]["quorum_vhosts"]))
        files, held, pending, leftover_keys = (tuple(stored[name]) for name in ("files", "held", "pending", "left"))
        digests = dict(stored["digests"])
        applications = AppliedApplications.from_json(stored["applications"]) if stored.get("applications") else None
    except (KeyError, TypeError, ValueError, zlib.error):
        return None
    texts = (*files, *held, *pending, *leftover_keys, *digests, *digests.values(), *source.quorum_vhosts)
    is_well_formed = bool(files) and all(isinstance(text, str) for text in texts)
    return Applied(source, files, held, digests, pending, leftover_keys, applications) if is_well_formed else None


def is_signed(record: Mapping[str, Any], signer: Signer) -> bool:
    return signer.has_signed(record.get("applied"), record.get(SIGNATURE))


def applications_in(record: Mapping[str, Any], signer: Signer) -> AppliedApplications | None:
    """Return the applications' accounts that the record has, or None if it has none or no valid signature."""
    last_applied = read(record, with_definitions=False) if is_signed(record, signer) else None
    return last_applied.applications if last_applied else None


def stamp_in(record: object) -> tuple[str, tuple[str, ...]]:
    """Return the record's stamp, and the origins that it covers. Either is empty if the record lacks it.

    An *origin* identifies the settings and the file that a member was started with. Any administrator may have
    overwritten the record, so it may have any shape.
    """
    fields = record if isinstance(record, Mapping) else {}
    stamp = fields.get("stamp")
    covers = fields.get("covers")
    origins = tuple(map(str, covers[: 2 * FILES_MAX])) if isinstance(covers, list) else ()
    return stamp if isinstance(stamp, str) else "", origins


def lineage(fingerprint: str, before: Applied | None, held: tuple[str, ...]) -> tuple[str, ...]:
    """Return `Applied.files` for after the file with this fingerprint has been applied.

    If there are too many, the oldest fingerprints that are not in `held` are forgotten first.
    """
    return tuple(dict.fromkeys((fingerprint, *held, *(before.files if before else ()))))[:FILES_MAX]


def sealed(section: str, row: rows.Row, cookie: Secret) -> dict[str, Any]:
    """Seal a row as `rows.sealed` does, and also replace an account's plain password by a digest."""
    sealed_row = rows.sealed(section, row)
    if section == "users" and "password" in sealed_row:
        password = str(sealed_row.pop("password")).encode(errors="surrogatepass")
        sealed_row[PASSWORD_DIGEST] = ":".join(
            keyed_hash(cookie, "applied password", part)[:12] for part in (b"", password)
        )
    return sealed_row
