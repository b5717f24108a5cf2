"""Chooses between the applications' accounts in the settings and those in the cluster's record. Pure.

It also says what has to be recorded about them, and carries wanted accounts in a request to apply the definitions.
"""

from collections.abc import Mapping, Sequence, Set
from typing import Any

from rmqcluster.base.config.applications import applications_of, with_applications
from rmqcluster.base.config.settings import Account, Rights, Secret, Settings
from rmqcluster.base.config.signatures import signer
from rmqcluster.broker.definitions import applied, rows
from rmqcluster.broker.definitions.applied import AppliedApplications, fingerprint_of
from rmqcluster.broker.definitions.desired import PARAMETER
from rmqcluster.broker.definitions.wanted_rows import Wanted
from rmqcluster.cluster.core.differences import MemberFiles

Record = Mapping[str, Any]


class ApplicationChoice:
    """The choice for one member's or command's settings. `fingerprint` is that of their applications."""

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self.fingerprint = fingerprint_of(applications_of(settings), settings.cookie)

    def recorded(self, record: Record) -> AppliedApplications | None:
        return applied.applications_in(record, signer(self._settings, PARAMETER))

    def in_force(self, record: Record, members: MemberFiles) -> Settings:
        """Return the settings, with the record's applications if these have superseded their own."""
        recorded = self.recorded(record)
        if recorded is None or not recorded.outranks(self.fingerprint, members):
            return self._settings
        return with_applications(self._settings, recorded.sealed_accounts)

    def to_record(self, record: Record, members: MemberFiles) -> AppliedApplications | None:
        """Return what the record has to say once the applications in force are provisioned."""
        recorded = self.recorded(record)
        return recorded and recorded.after_provisioning(self.fingerprint, members)

    def is_recorded(self, record: Record, of_members: Set[str]) -> bool:
        """Tell whether the settings' applications are in force, and stay so with members of these fingerprints."""
        recorded = self.recorded(record)
        fingerprints = recorded.fingerprints if recorded else (self.fingerprint,)
        return fingerprints[0] == self.fingerprint and of_members <= set(fingerprints)

    def after_apply(
        self, applications: Sequence[Account], wanted: Wanted, record: Record, members: MemberFiles
    ) -> AppliedApplications | None:
        """Return what to record once these applications are applied. None if no member ever had others."""
        fingerprint = fingerprint_of(applications, self._settings.cookie)
        before = self.recorded(record)
        of_absent_members = (before.fingerprints[0], *before.held) if before and not members.are_all else ()
        held = tuple(sorted({self.fingerprint, *members.applications, *of_absent_members} - {fingerprint}))
        fingerprints = tuple(dict.fromkeys((fingerprint, *held, *(before.fingerprints if before else ()))))
        if len(fingerprints) == 1:
            return None

        def password_digest(account: Account) -> str:
            return wanted.digests[rows.key("users", {"name": account.name})].partition(":")[2]

        accounts = tuple((account.name, password_digest(account), account.vhost or "") for account in applications)
        return AppliedApplications(accounts, fingerprints[: applied.FILES_MAX], held)


def as_request(applications: Sequence[Account] | None) -> dict[str, Any]:
    """Return the fields of a request that has these accounts."""
    if applications is None:
        return {}
    return {"applications": [[account.name, account.vhost, account.password.value] for account in applications]}


def from_request(request: Mapping[str, Any]) -> tuple[Account, ...] | None:
    """Return the accounts that `as_request` has put into a request, or None if it has none."""
    if "applications" not in request:
        return None
    return tuple(
        Account(name, Secret(password), Rights.APPLICATION, vhost)
        for name, vhost, password, *_ in request["applications"]
    )
