"""The data of the status page's timeline: when members were away, and what the cluster did. Pure.

It is made from the history of events. Times are Unix seconds by the clock of Redis, which is good enough to show, but
never to decide by.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from datetime import datetime
from enum import StrEnum

from rmqcluster.cluster.core.records import Event
from rmqcluster.cluster.status.format import shown
from rmqcluster.cluster.status.history import lost_by

CLUSTER = ""  # the key of the cluster's own row; the other rows have the members' names
PAUSE = "pause"


class Mark(StrEnum):
    """What a span on the timeline stands for."""

    AWAY = "away"
    ELECTION = "election"  # a new master, or a new lease holder
    OPERATION = "operation"
    PAUSE = "pause"


@dataclass(frozen=True, slots=True)
class Span:
    """A period on the timeline. `end` equals `begin` for a single moment, and is None while the period lasts."""

    mark: Mark
    begin: float
    end: float | None
    words: str  # its description
    values: tuple[str, ...] = field(default=(), compare=False)  # of the event that began it


def timeline(events: Iterable[Event], running: Mapping[str, bool | None], now: float) -> dict[str, list[Span]]:
    """Return the spans of each row: that of `CLUSTER`, and those of the members.

    `events` are given oldest first. `running` says whether each member's broker runs now, which outranks the history,
    as that may lag behind.
    """
    rows: dict[str, list[Span]] = {CLUSTER: [], **{node: [] for node in running}}
    # The spans that have not ended yet, each with its row. The key is a node name, an operation's id, or PAUSE.
    open_spans: dict[str, tuple[str, Span]] = {}
    for event in events:
        if (ended := open_spans.pop(_ended_by(event), None)) is not None:
            row, span = ended
            rows.setdefault(row, []).append(_by_itself(replace(span, end=event.at), None, event.at))
        if (begun := _begun_by(event)) is not None:
            key, row, mark = begun
            open_spans.setdefault(key, (row, Span(mark, event.at, None, shown(event.text), event.values)))
        if event.kind in ("SetMaster", "TakeLease"):
            description = f"{shown(event.text)} ({shown(event.actor)})"
            rows[CLUSTER].append(Span(Mark.ELECTION, event.at, event.at, description))
    for node in (node for node, runs in running.items() if runs is False):
        open_spans.setdefault(node, (node, Span(Mark.AWAY, now, None, "its broker does not run")))
    for row, span in open_spans.values():
        rows.setdefault(row, []).append(_by_itself(span, running.get(row), now))
    return rows


def _begun_by(event: Event) -> tuple[str, str, Mark] | None:
    """Return the key, the row and the mark of the span that this event begins, or None if it begins none."""
    if lost := lost_by(event):
        return lost, lost, Mark.AWAY
    if event.kind in ("crash", "kill", "stop"):
        return event.actor, event.actor, Mark.AWAY
    if event.kind == "operation" and event.operation:
        return event.operation, CLUSTER, Mark.OPERATION
    return (PAUSE, CLUSTER, Mark.PAUSE) if event.kind == PAUSE else None


def _ended_by(event: Event) -> str:
    """Return the key of the span that this event ends. For other events, it is a key that no span has."""
    if event.kind == "boot":
        return event.actor
    if event.kind in (PAUSE, "resume"):
        return PAUSE
    return event.operation if event.kind in ("done", "failed", "refused") else "nothing"


def _by_itself(span: Span, runs: bool | None, now: float) -> Span:
    """Return the span with its end corrected, if it has ended without an event that says so.

    A pause ends when it expires. An absence shrinks to a moment if the broker `runs`, because a loss may be reported
    after its member is back.
    """
    if span.mark is Mark.AWAY and runs:
        return replace(span, end=span.begin)
    if span.mark is Mark.PAUSE:
        try:
            ends_at = datetime.fromisoformat(span.values[0]).timestamp()
        except (IndexError, ValueError):
            return span
        return replace(span, end=ends_at) if ends_at < now else span
    return span
