"""The status check for members whose certificate or CA has expired. `risks.py` warns before that happens.

A *check* takes a `Picture` of the cluster and yields `Note`s (both in `picture.py`). `summary.py` runs the checks.
"""

from collections.abc import Iterator

from rmqcluster.base.commands import UP, Advice
from rmqcluster.base.hosting import Hosting
from rmqcluster.cluster.core.logins import LoginOutcome
from rmqcluster.cluster.core.risks import RiskKind
from rmqcluster.cluster.status.format import names
from rmqcluster.cluster.status.model import MemberStatus
from rmqcluster.cluster.status.picture import Note, Picture

_LABELS = {RiskKind.CA: "the CA", RiskKind.CERTIFICATE: "the certificate"}


def expired_kind(member: MemberStatus) -> RiskKind | None:
    """Return which of the member's CA and certificate is known to have expired, if any. The CA comes first.

    If one of its files is unreadable, only the days left are known, so a failed handshake has to confirm the expiry.
    """
    if member.expired is not None:
        return next((kind for kind in _LABELS if kind in member.expired), None)
    if not any(check.outcome == LoginOutcome.TLS_FAILED for check in member.logins or ()):
        return None
    days_left = {RiskKind.CA: member.ca_days, RiskKind.CERTIFICATE: member.certificate_days}
    return next((kind for kind, days in days_left.items() if days == 0), None)


def affected(picture: Picture) -> list[MemberStatus]:
    """List the members whose certificate or CA has expired."""
    return [member for member in picture.members if expired_kind(member)]


def locks_out(member: MemberStatus) -> bool:
    """Tell whether an expiry keeps all new clients from this member: it has no plain port or public certificate."""
    return expired_kind(member) is not None and member.tls == "only" and member.public_certificate_days is None


def headline(picture: Picture) -> str:
    """Return the text that follows the verdict while a member's certificate or CA has expired, or else ""."""
    count = len(affected(picture))
    return (
        f"certificates have expired: new TLS connections to {count} of {picture.total} members fail." if count else ""
    )


def notes(picture: Picture) -> Iterator[Note]:
    """Report what has expired on which members, and how to renew it."""
    for kind, label in _LABELS.items():
        if nodes := [member.node for member in picture.members if expired_kind(member) is kind]:
            yield Note(
                f"{label} of {names(nodes)} has expired",
                "open connections stay, but a member that stops cannot start again before the renewal",
                _advice(picture),
                restarts_fix=True,
                essential=True,
            )


def _advice(picture: Picture) -> str:
    if picture.has_up:
        return Advice("renew the certificates: ", UP)
    if picture.sources.store is None and picture.hosting is Hosting.UNKNOWN:  # then only Redis tells the kind
        return Advice("renew the certificates (on plain hosts, see docs/tls.md instead): ", UP)
    return "replace the expired files, and restart those members together: see docs/tls.md"
