"""Certificates that expire soon. That degrades nothing: a rollout is how they are replaced."""

from collections.abc import Iterator

from rmqcluster.status.format import short_name
from rmqcluster.status.picture import Note, Picture

WARNING_DAYS = 30


def expiring(picture: Picture) -> Iterator[Note]:
    own = {row.node: row.certificate_days for row in picture.members}
    yield from _note("the certificate", own, "renew the certificates: see docs/tls.md")
    yield from _note("the CA", {row.node: row.ca_days for row in picture.members}, "replace the CA: see docs/tls.md")


def _note(what: str, days_left: dict[str, int | None], do: str) -> Iterator[Note]:
    short = {node: days for node, days in days_left.items() if days is not None and days < WARNING_DAYS}
    if short:
        days = min(short.values())
        when = f"expires in {days} day{'s' * (days > 1)}" if days else "has expired, or does within a day"
        yield Note(f"WARN {what} of {' '.join(map(short_name, short))} {when}", do=do, harmless=True, essential=True)
