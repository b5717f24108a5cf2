"""Encodes and decodes the link reports that supervisors send each other directly.

They are signed like the records in Redis. The signature covers a *nonce* that the asking supervisor has chosen, so an
old answer cannot be played back.
"""

from collections.abc import Sequence
from typing import Any

from rmqcluster.base.config.settings import Secret
from rmqcluster.cluster.core.links import Link, LinkReport, Needs
from rmqcluster.cluster.store import codec
from rmqcluster.cluster.store.fields import (
    Malformed,
    Part,
    each,
    flag,
    maybe,
    node,
    node_or_nobody,
    nodes,
    number,
    plain,
    record,
    seconds,
    text,
    word,
)


def _pair(first: Part, second: Part) -> Part:
    """Return a validator for a list of two items."""

    def read(value: Any) -> tuple[Any, Any]:
        if not isinstance(value, list) or len(value) != 2:
            raise Malformed("is not a pair")
        return first(value[0]), second(value[1])

    return read


_labels_by_node = each(_pair(node, text))
_link = record(
    Link,
    {word: "peer", number: "port loss_percent", text: "fault", flag: "is_sound"},
    {seconds: "small_seconds large_seconds", flag: "has_connected"},
)
_needs = record(
    Needs, {_labels_by_node: "voters used_copies", text: "only_copy", number: "clients", flag: "has_unnamed_links"}
)
_report = record(
    LinkReport,
    {
        node: "node",
        word: "instance",
        text: "host",
        number: "port stalled_percent",
        each(_link): "links",
        flag: "is_up has_redis may_set_aside is_draining yields is_aside accepts_logins",
        node_or_nobody: "drain_of",
        maybe(nodes): "sees",
        maybe(flag): "is_paused",
        maybe(_needs): "needs",
    },
    {each(_pair(node, node)): "accepted_links"},
)
_aged_reports = plain(each(_pair(_report, seconds)))


def encode(reports: Sequence[tuple[LinkReport, float]], nonce: str, cookie: Secret) -> str:
    """Return the reports, each with its age in seconds, as signed JSON."""
    return codec.sign(f"links {nonce}", list(reports), None, cookie)


def decode(answer: str, nonce: str, cookies: Sequence[Secret]) -> Sequence[tuple[LinkReport, float]]:
    """Return the reports in an answer. Raises Malformed unless one of the cookies has signed it for this nonce."""
    return codec.open_signed(f"links {nonce}", answer, cookies[0], _aged_reports, cookies[1:]).value or ()
