"""Names, amounts and times in the sentences of warnings."""

from collections.abc import Iterable

from rmqcluster.base.text import printable
from rmqcluster.cluster.core.workload.report import Client, Subject, SubjectType
from rmqcluster.cluster.core.workload.sample import ClientShare

NAME_CHARACTERS = 255
_NOUNS = {SubjectType.FEDERATION: "federation upstream"}


def name(text: str) -> str:
    return f'"{printable(text, NAME_CHARACTERS)}"'


def subject(of: Subject) -> str:
    """`queue "mail" in vhost "shop"`."""
    thing = f"{_NOUNS.get(of.type, of.type)} {name(of.name)}" if of.name else f"default {of.type}"
    return f"{thing} in vhost {name(of.vhost)}" if of.vhost else thing


def client(of: Client) -> str:
    address = f" at {printable(of.address, NAME_CHARACTERS)}" if of.address else ""
    return f"account {name(of.account)}{address}" + (f", connection {name(of.connection)}" if of.connection else "")


def with_rates(introduction: str, shares: Iterable[ClientShare]) -> str:
    """A sentence; "" if no client is known."""
    listed = "; ".join(f"{client(share.client)} ({rate(share.amount)})" for share in shares)
    return f"{introduction} {listed}." if listed else ""


def many(count: float, thing: str) -> str:
    return f"{count:,.0f} {thing}{'s' * (round(count) != 1)}"


def rate(per_second: float) -> str:
    return f"{per_second:,.0f}/s" if per_second >= 10 else f"{per_second:.2g}/s"


def time(seconds: float) -> str:
    if seconds < 120:
        return many(seconds, "second")
    return many(seconds / 60, "minute") if seconds < 7200 else many(seconds / 3600, "hour")
