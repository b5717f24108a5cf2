"""Formats what a query has found in the replay log, as text and as JSON."""

from collections.abc import Iterator
from datetime import UTC, datetime

from rmqcluster.backups.replay.model import FOREVER_MS, Found, Reason, ReplayQuery
from rmqcluster.base.amounts import quantity
from rmqcluster.base.moments import in_both_zones
from rmqcluster.base.text import printable

GAPS_NAMED = 5


def moment(time_ms: int) -> datetime:
    return datetime.fromtimestamp(time_ms / 1000, UTC)


def window_words(query: ReplayQuery) -> str:
    since = f"from {in_both_zones(moment(query.since_ms))}" if query.since_ms else "from the replay log's beginning"
    return f"{since} until {_end(query.until_ms)}"


def lacks(query: ReplayQuery, found: Found) -> Iterator[str]:
    """Yield a line for each thing that the answer lacks."""
    for from_ms, until_ms in found.gaps[:GAPS_NAMED]:
        since = f"from {in_both_zones(moment(from_ms))} " if from_ms else ""
        yield f"the replay log does not show what has left {printable(query.name)} {since}until {_end(until_ms)}"
    if len(found.gaps) > GAPS_NAMED:
        yield f"it has {quantity(len(found.gaps) - GAPS_NAMED, 'more gap')}, up to {_end(found.gaps[-1][1])}"
    if found.out_of_reach:
        yield f"out of reach are {quantity(found.out_of_reach, 'more message')}, whose publishing it no longer has"
    for node, problem in sorted(found.absent.items()) if found.gaps or found.out_of_reach else ():
        yield f"{printable(node)} may have more, but {printable(problem, 300)}"


def others(query: ReplayQuery, found: Found) -> Iterator[str]:
    """Yield a line on the messages that have left within the window for reasons that were not asked for."""
    counts = {reason: found.counts.get(reason, 0) for reason in Reason if reason not in query.reasons}
    if words := [f"{count:,} {reason}" for reason, count in counts.items() if count]:
        yield f"these have also left in that time, and come only with --reason: {', '.join(words)}"


def found_json(query: ReplayQuery, found: Found) -> dict[str, object]:
    return {
        "messages": found.messages,
        "reasons": list(query.reasons),
        "first": _iso(found.first_ms),
        "last": _iso(found.last_ms),
        "counts": dict(found.counts),
        "out_of_reach": found.out_of_reach,
        "gaps": [{"from": _iso(from_ms), "until": _iso(until_ms)} for from_ms, until_ms in found.gaps],
        "unread_members": dict(found.absent),
    }


def _end(time_ms: int) -> str:
    return "now" if time_ms == FOREVER_MS else in_both_zones(moment(time_ms))


def _iso(time_ms: int | None) -> str | None:
    return None if time_ms in (None, 0, FOREVER_MS) else moment(time_ms or 0).isoformat(timespec="milliseconds")
