"""Certificates near their end, and an overdue backup. They never change the verdict."""

from collections.abc import Iterator

from rmqcluster.base.commands import Advice, Command
from rmqcluster.cluster.core.certificates import WARNING_DAYS
from rmqcluster.cluster.core.risks import DAY_SECONDS, Risk, RiskKind
from rmqcluster.cluster.status.format import duration, short_name
from rmqcluster.cluster.status.picture import Note, Picture

WEEK_DAYS = 7
_WORDS = {
    RiskKind.CERTIFICATE: ("the certificate", "renew the certificates: see docs/tls.md"),
    RiskKind.CA: ("the CA", "replace the CA: see docs/tls.md"),
    RiskKind.PUBLIC_CERTIFICATE: ("the public certificate", "renew the public certificate: see docs/tls.md"),
}


def notes(picture: Picture) -> Iterator[Note]:
    for risk in filter(None, judged(picture).values()):
        yield Note(f"WARN {risk.text}", do=risk.do, harmless=True, essential=True, is_warning=True)


def judged(picture: Picture) -> dict[RiskKind, Risk | None]:
    """None where it is known that there is no risk. A kind that cannot be judged now is left out."""
    return dict((*_certificates(picture), *_backup(picture)))


def _certificates(picture: Picture) -> Iterator[tuple[RiskKind, Risk | None]]:
    announced = {member.node: picture.said(member.node) for member in picture.members}
    states = {node: said.tls for node, said in announced.items() if said and said.tls}
    have_all_spoken = bool(announced) and all(announced.values())
    for kind in WARNING_DAYS:
        days_left = {node: tls.days_left(kind) or 0 for node, tls in states.items() if tls.is_expiring(kind)}
        if days_left:
            what, do = _WORDS[kind]
            days = min(days_left.values())
            when = f"expires in {days} day{'s' * (days > 1)}" if days else "has expired, or does within a day"
            text = f"{what} of {' '.join(map(short_name, days_left))} {when}"
            yield kind, Risk(text, do, 1 if days < WEEK_DAYS else WEEK_DAYS)
        elif have_all_spoken and all(tls.is_expiring(kind) is False for tls in states.values()):
            yield kind, None


def _backup(picture: Picture) -> Iterator[tuple[RiskKind, Risk | None]]:
    store = picture.sources.store
    holder = picture.coordinator
    if store is None or holder is None or holder.last_backup is None or holder.node not in store.written:
        return
    age_seconds = store.written[holder.node] - holder.last_backup.at
    late_seconds = age_seconds - holder.last_backup.overdue_hours * 3600
    if late_seconds <= 0 or not holder.last_backup.overdue_hours:
        yield RiskKind.BACKUP, None
        return
    do = Advice(
        "unless backups are meant to be rarer (RMQCLUSTER_BACKUP_OVERDUE_HOURS), see why they fail: ",
        Command("backup FILE"),
    )
    reminder_days = 1 if late_seconds < WEEK_DAYS * DAY_SECONDS else WEEK_DAYS
    yield RiskKind.BACKUP, Risk(f"the last backup is {duration(age_seconds)} old", do, reminder_days)
