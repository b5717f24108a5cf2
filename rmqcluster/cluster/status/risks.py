"""The status check for risks: certificates that expire soon, and those of `backups.py`. They never change the verdict.

A *check* takes a `Picture` of the cluster and yields `Note`s (both in `picture.py`). A note has a fact, what happens
next by itself, and what the operator should do. `summary.py` runs the checks.
"""

from collections.abc import Iterator

from rmqcluster.base.amounts import quantity
from rmqcluster.cluster.core.risks import WARNING_DAYS, WEEK_DAYS, Risk, RiskKind
from rmqcluster.cluster.status import backups
from rmqcluster.cluster.status.expiry import affected
from rmqcluster.cluster.status.format import short_name
from rmqcluster.cluster.status.picture import Note, Picture

# For each kind of certificate, what it is called and how to renew it.
_WORDS = {
    RiskKind.CERTIFICATE: ("the certificate", "renew the certificates: see docs/tls.md"),
    RiskKind.CA: ("the CA", "replace the CA: see docs/tls.md"),
    RiskKind.PUBLIC_CERTIFICATE: ("the public certificate", "renew the public certificate: see docs/tls.md"),
}


def notes(picture: Picture) -> Iterator[Note]:
    """Report each current risk as a warning, unless `expiry.py` reports it as a fault."""
    reported_as_fault = (RiskKind.CERTIFICATE, RiskKind.CA) if affected(picture) else ()
    for kind, risk in judged(picture).items():
        if risk and kind not in reported_as_fault:
            yield Note(f"WARN {risk.text}", do=risk.do, harmless=True, essential=True, is_warning=True)


def judged(picture: Picture) -> dict[RiskKind, Risk | None]:
    """Return each kind's risk, or None for a kind that is known to be fine.

    A kind that cannot be judged now is left out.
    """
    return dict((*_certificates(picture), *backups.risks(picture)))


def _certificates(picture: Picture) -> Iterator[tuple[RiskKind, Risk | None]]:
    """Yield each kind of certificate with its risk if it expires soon on any member, or None if it does on none.

    A kind counts as fine only if all members have announced themselves. In the last week, the reminder is daily.
    """
    announcements = {member.node: picture.said(member.node) for member in picture.members}
    tls_states = {node: announced.tls for node, announced in announcements.items() if announced and announced.tls}
    all_announced = bool(announcements) and all(announcements.values())
    for kind in WARNING_DAYS:
        days_left = {node: tls.days_left(kind) or 0 for node, tls in tls_states.items() if tls.is_expiring(kind)}
        if days_left:
            label, advice = _WORDS[kind]
            days = min(days_left.values())
            expiry = f"expires in {quantity(days, 'day')}" if days else "has expired, or does within a day"
            text = f"{label} of {' '.join(map(short_name, days_left))} {expiry}"
            yield kind, Risk(text, advice, 1 if days < WEEK_DAYS else WEEK_DAYS)
        elif all_announced and all(tls.is_expiring(kind) is False for tls in tls_states.values()):
            yield kind, None
