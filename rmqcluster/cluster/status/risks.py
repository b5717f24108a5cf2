"""The status check for risks to certificates, backups, messages and protections. They never change the verdict.

A *check* takes a `Picture` of the cluster and yields `Note`s (both in `picture.py`). A note has a fact, what happens
next by itself, and what the operator should do. `summary.py` runs the checks.
"""

from collections.abc import Iterator

from rmqcluster.base.amounts import quantity
from rmqcluster.base.commands import UP, Advice
from rmqcluster.cluster.core import versions
from rmqcluster.cluster.core.risks import WARNING_DAYS, WEEK_DAYS, Risk, RiskKind
from rmqcluster.cluster.status import backups, single_copies
from rmqcluster.cluster.status.expiry import affected
from rmqcluster.cluster.status.format import in_full, short_name
from rmqcluster.cluster.status.picture import Note, Picture

# For each kind of certificate, what it is called and how to renew it.
_WORDS = {
    RiskKind.CERTIFICATE: ("the certificate", "renew the certificates: see docs/tls.md"),
    RiskKind.CA: ("the CA", "replace the CA: see docs/tls.md"),
    RiskKind.PUBLIC_CERTIFICATE: ("the public certificate", "renew the public certificate: see docs/tls.md"),
}


def notes(picture: Picture) -> Iterator[Note]:
    """Report each current risk as a warning, unless `single_copies.py` does, or `expiry.py` reports it as a fault."""
    reported_as_fault = (RiskKind.CERTIFICATE, RiskKind.CA) if affected(picture) else ()
    for kind, risk in judged(picture).items():
        if risk and kind not in (*reported_as_fault, RiskKind.SINGLE_COPIES):
            yield Note(f"WARN {risk.text}", do=risk.do, harmless=True, essential=True, is_warning=True)


def judged(picture: Picture) -> dict[RiskKind, Risk | None]:
    """Return each kind's risk, or None for a kind that is known to be fine.

    A kind that cannot be judged now is left out.
    """
    return dict((*_certificates(picture), *backups.risks(picture), *_version(picture), *single_copies.risks(picture)))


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


def _version(picture: Picture) -> Iterator[tuple[RiskKind, Risk | None]]:
    """Yield the risk of the least protected RabbitMQ whose series no member's settings accept, or None without one.

    The versions count as fine only if those of all members are known. Nothing is judged while no member says what it
    accepts, or during a planned change, which may be the cure.
    """
    announcements = [announced for member in picture.members if (announced := picture.said(member.node))]
    if not announcements or picture.change is not None:
        return
    accepted = {announced.accepted_rabbitmq for announced in announcements}
    lacking = {
        version: protections
        for version in sorted(picture.versions.values())
        if (protections := versions.lacking(version)) and versions.series_name(version) not in accepted
    }
    if lacking:
        version = max(lacking, key=lambda version: len(lacking[version]))
        cure = "update rmqcluster" if versions.is_too_new(version) else f"upgrade to RabbitMQ {versions.NEWEST_NAME}"
        acceptance = f"RMQCLUSTER_ACCEPTED_RABBITMQ={versions.series_name(version)}"
        advice = Advice(f"{cure} (docs/versions.md). To do without these protections, set {acceptance}, and: ", UP)
        yield RiskKind.VERSION, Risk(in_full(versions.turned_off(version)), advice, WEEK_DAYS)
    elif picture.listed and all(versions.series(picture.versions.get(node)) for node in picture.listed):
        yield RiskKind.VERSION, None
