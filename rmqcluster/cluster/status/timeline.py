"""What can be seen on a time line: when members were away, and what the cluster did. Pure; made from the history.

Times are Unix seconds by the clock of Redis: good enough for people, never for a decision.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from datetime import datetime
from enum import StrEnum

from rmqcluster.cluster.core.records import Event
from rmqcluster.cluster.status.format import shown
from rmqcluster.cluster.status.history import lost_by

CLUSTER = ""  # its row, beside those of the members
PAUSE = "pause"


class Mark(StrEnum):
    AWAY = "away"
    ELECTION = "election"  # a new master, or a new lease holder
    OPERATION = "operation"
    PAUSE = "pause"


@dataclass(frozen=True, slots=True)
class Span:
    """`end` is `begin` for what took no time, and None for what lasts."""

    mark: Mark
    begin: float
    end: float | None
    words: str
    values: tuple[str, ...] = field(default=(), compare=False)  # of the event that began it


def timeline(events: Iterable[Event], running: Mapping[str, bool | None], now: float) -> dict[str, list[Span]]:
    """The spans of `CLUSTER` and of each member in `running`; `events` oldest first, `now` Unix seconds.

    Whether its broker runs now outranks the history, which may not tell it yet.
    """
    rows: dict[str, list[Span]] = {CLUSTER: [], **{node: [] for node in running}}
    lasting: dict[str, tuple[str, Span]] = {}  # by what ends it: its row, and what is known so far
    for event in events:
        if (ended := lasting.pop(_ended_by(event), None)) is not None:
            row, span = ended
            rows.setdefault(row, []).append(_by_itself(replace(span, end=event.at), None, event.at))
        if (begun := _begun_by(event)) is not None:
            until, row, mark = begun
            lasting.setdefault(until, (row, Span(mark, event.at, None, shown(event.text), event.values)))
        if event.kind in ("SetMaster", "TakeLease"):
            words = f"{shown(event.text)} ({shown(event.actor)})"
            rows[CLUSTER].append(Span(Mark.ELECTION, event.at, event.at, words))
    for node in (node for node, runs in running.items() if runs is False):
        lasting.setdefault(node, (node, Span(Mark.AWAY, now, None, "its broker does not run")))
    for row, span in lasting.values():
        rows.setdefault(row, []).append(_by_itself(span, running.get(row), now))
    return rows


def _begun_by(event: Event) -> tuple[str, str, Mark] | None:
    """What will end it, its row, and its mark."""
    if lost := lost_by(event):
        return lost, lost, Mark.AWAY
    if event.kind in ("crash", "kill", "stop"):
        return event.actor, event.actor, Mark.AWAY
    if event.kind == "operation" and event.operation:
        return event.operation, CLUSTER, Mark.OPERATION
    return (PAUSE, CLUSTER, Mark.PAUSE) if event.kind == PAUSE else None


def _ended_by(event: Event) -> str:
    """What this event is the end of: a member's absence, a pause, or an operation."""
    if event.kind == "boot":
        return event.actor
    if event.kind in (PAUSE, "resume"):
        return PAUSE
    return event.operation if event.kind in ("done", "failed", "refused") else "nothing"


def _by_itself(span: Span, runs: bool | None, now: float) -> Span:
    """A loss may be reported after the member is back. A pause says when it ends."""
    if span.mark is Mark.AWAY and runs:
        return replace(span, end=span.begin)
    if span.mark is Mark.PAUSE:
        try:
            ends_at = datetime.fromisoformat(span.values[0]).timestamp()
        except (IndexError, ValueError):
            return span
        return replace(span, end=ends_at) if ends_at < now else span
    return span
