"""The way between TLS off and TLS only, on any platform. Pure.

A port opens before anything uses it, and closes when nothing does. So each direction takes two changes:
off -> both -> only, and only -> unused -> off.
"""

from collections.abc import Set
from enum import StrEnum

from rmqcluster.base.config import parse


class TlsStage(StrEnum):
    OFF = "off"
    UNUSED = "unused"  # the TLS ports are open, and the cluster's own services use the plain ones
    BOTH = "both"  # the plain ports are open, and its own services use TLS, distribution apart
    ONLY = "only"


def parse_stage(text: str) -> TlsStage:
    """Of the setting TLS. Raises ValueError with what it may be."""
    if (word := text.strip().lower()) in (TlsStage.BOTH, TlsStage.ONLY):
        return TlsStage(word)
    try:
        return TlsStage.ONLY if parse.boolean(word) else TlsStage.OFF
    except ValueError:
        raise ValueError("1, both or 0") from None


def next_stage(
    wanted: TlsStage, members: Set[str], clients: Set[str] = frozenset(), servers: Set[str] = frozenset()
) -> TlsStage:
    """From the stages that members, their clients and the other servers run in.

    A change that was interrupted has left one of them behind, and so is chosen again.
    """
    encrypted = {TlsStage.BOTH, TlsStage.ONLY}
    if wanted is TlsStage.ONLY:
        return wanted if members | clients | servers <= encrypted or members == {TlsStage.ONLY} else TlsStage.BOTH
    return TlsStage.UNUSED if wanted is TlsStage.OFF and (members | clients) & encrypted else wanted


def together(before: str, after: str) -> str:
    """Why members in these two stages cannot be restarted one at a time; "" if they can."""
    is_split = (before == TlsStage.ONLY) != (after == TlsStage.ONLY)
    return "members with and without TLS between them cannot talk to each other" if is_split else ""
