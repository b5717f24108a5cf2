"""Formats names, amounts and times for the sentences of warnings."""

from collections.abc import Iterable

from rmqcluster.base.amounts import quantity
from rmqcluster.base.text import printable, rounded
from rmqcluster.cluster.core.workload.report import Client, Subject, SubjectType
from rmqcluster.cluster.core.workload.sample import ClientShare

NAME_CHARACTERS = 255
_NOUNS = {SubjectType.FEDERATION: "federation upstream"}


def name(text: str) -> str:
    """Quote a name that a client may have chosen, escaped and shortened so that it is safe to print."""
    return f'"{printable(text, NAME_CHARACTERS)}"'


def subject(of: Subject) -> str:
    """Describe what a warning is about, such as `queue "mail" in vhost "shop"`."""
    thing = f"{_NOUNS.get(of.type, of.type)} {name(of.name)}" if of.name else f"default {of.type}"
    return f"{thing} in vhost {name(of.vhost)}" if of.vhost else thing


def client(of: Client) -> str:
    """Describe a client, such as `account "shop" at 10.0.0.7, connection "mailer"`."""
    address = f" at {printable(of.address, NAME_CHARACTERS)}" if of.address else ""
    return f"account {name(of.account)}{address}" + (f", connection {name(of.connection)}" if of.connection else "")


def with_rates(introduction: str, shares: Iterable[ClientShare]) -> str:
    """Return a sentence that lists the clients with their rates after `introduction`, or "" if there are none."""
    listed = "; ".join(f"{client(share.client)} ({rate(share.amount)})" for share in shares)
    return f"{introduction} {listed}." if listed else ""


def rate(per_second: float) -> str:
    """Format a rate, such as "0.25/s" or "1,200/s"."""
    return f"{rounded(per_second)}/s"


def time(seconds: float) -> str:
    """Format a duration in whole seconds, minutes or hours."""
    if seconds < 120:
        return quantity(seconds, "second")
    return quantity(seconds / 60, "minute") if seconds < 7200 else quantity(seconds / 3600, "hour")
