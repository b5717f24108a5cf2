"""The stages through which a cluster passes between no TLS and only TLS, on any platform. Pure.

A port opens before anything uses it, and closes only when nothing does. So each direction takes two changes: off ->
both -> only, and only -> unused -> off.
"""

from collections.abc import Set
from enum import StrEnum

from rmqcluster.base.config import parse
from rmqcluster.base.config.settings import TlsMode


class TlsStage(StrEnum):
    """Which ports are open, and which of them the cluster's own services use."""

    OFF = "off"
    UNUSED = "unused"  # the TLS ports are open, and the cluster's own services use the plain ones
    BOTH = "both"  # the plain ports are open too, but its own services use TLS, except for Erlang distribution
    ONLY = "only"


def parse_stage(text: str) -> TlsStage:
    """Parse the value of the setting TLS. Raises ValueError, whose text lists the valid values."""
    if (word := text.strip().lower()) in (TlsStage.BOTH, TlsStage.ONLY):
        return TlsStage(word)
    try:
        return TlsStage.ONLY if parse.boolean(word) else TlsStage.OFF
    except ValueError:
        raise ValueError("1, both or 0") from None


def next_stage(
    wanted: TlsStage, members: Set[str], clients: Set[str] = frozenset(), servers: Set[str] = frozenset()
) -> TlsStage:
    """Return the stage to roll out next on the way to `wanted`.

    The sets have the stages in which the members, their clients and the other servers run now. An interrupted change
    has left one of those behind, so the same stage is chosen again.
    """
    encrypted = {TlsStage.BOTH, TlsStage.ONLY}
    if wanted is TlsStage.ONLY:
        all_use_tls = members | clients | servers <= encrypted
        return wanted if all_use_tls or members == {TlsStage.ONLY} else TlsStage.BOTH
    if wanted is TlsStage.OFF and (members | clients) & encrypted:
        return TlsStage.UNUSED
    return wanted


def next_mode(goal: TlsMode, members: Set[TlsMode]) -> TlsMode:
    """Return the mode to roll out next on the way to `goal`, for members that run in these modes.

    This is for a platform that needs no stage `unused`, because its own clients leave the TLS ports during the same
    change that closes them.
    """
    return goal if next_stage(TlsStage(goal), members - {TlsMode.BOTH}) is TlsStage(goal) else TlsMode.BOTH


def together(before: str, after: str, *, has_expired: bool = False) -> str:
    """Say why members have to restart all at once to get from one stage to the other, or return "" if they need not.

    `has_expired` tells whether the certificate with which they run has expired.
    """
    if (before == TlsStage.ONLY) != (after == TlsStage.ONLY):
        return "members with and without TLS between them cannot talk to each other"
    return "their certificate has expired" if has_expired and before == TlsStage.ONLY else ""
