"""The applications' accounts that were applied without a restart, as the cluster's record stores them. Pure.

They take precedence over the accounts that members were started with, exactly as applied definitions do over files.
`applied.py` explains the terms. They have fingerprints of their own, because these are keyed with the cookie, while a
file's fingerprint has to outlast a new cookie.
"""

import json
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from typing import Any

from rmqcluster.base.config.derived import keyed_hash
from rmqcluster.base.config.settings import Account, Rights, Secret
from rmqcluster.cluster.core.differences import MemberFiles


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
