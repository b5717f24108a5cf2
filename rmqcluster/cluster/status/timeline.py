"""The data of the status page's timeline: when members were away, and what else happened to the cluster. Pure.

It is made from the incidents. Times are Unix seconds, which are good enough to show, but never to decide by.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from enum import StrEnum, auto

from rmqcluster.cluster.status.incidents.incident import Incident, IncidentKind, IncidentState
from rmqcluster.cluster.status.model import Status

CLUSTER = ""  # the key of the cluster's own row; the other rows have the members' names


class Mark(StrEnum):
    """What a span on the timeline stands for."""

    FAILURE = auto()  # a member was away, and no command had asked for that
    PLANNED = auto()  # a change, or a member's stop
    UNFINISHED = auto()  # a change that has stopped half-way
    TROUBLE = auto()  # an alarm, a loss of messages, or a failure of Redis


@dataclass(frozen=True, slots=True)
class Span:
    """A period on the timeline. `end` equals `begin` for a single moment, and is None while the period lasts."""

    mark: Mark
    begin: float
    end: float | None
    words: str  # the title of its incident


def timeline(incidents: Iterable[Incident], status: Status, since: float, now: float) -> dict[str, list[Span]]:
    """Return the spans that reach into the time after `since`: those of `CLUSTER`, and those of each member.

    The status outranks the history, which may lag behind it.
    """
    spans: list[tuple[str, Span]] = []
    for incident in incidents:
        if mark := _mark_of(incident):
            spans.append((CLUSTER, Span(mark, incident.began_at, incident.ended_at, incident.title)))
        for absence in incident.absences:
            is_back = absence.ended_at is None and absence.node in status.claims.serving
            end = absence.began_at if is_back else absence.ended_at
            mark = Mark.PLANNED if absence.is_planned else Mark.FAILURE
            spans.append((absence.node, Span(mark, absence.began_at, end, incident.title)))
    rows: dict[str, list[Span]] = {CLUSTER: [], **{member.node: [] for member in status.members}}
    for row, span in spans:
        if span.end is None or span.end >= since:
            rows.setdefault(row, []).append(span)
    for member in status.members:
        if member.running is False and all(span.end is not None for span in rows[member.node]):
            mark = Mark.PLANNED if status.change else Mark.FAILURE
            rows[member.node].append(Span(mark, now, None, "its broker does not run"))
    return rows


def _mark_of(incident: Incident) -> Mark | None:
    """Return an incident's mark in the cluster's row, or None if it has none there."""
    if incident.kind is IncidentKind.CHANGE:
        return Mark.UNFINISHED if incident.state is IncidentState.UNFINISHED else Mark.PLANNED
    return None if incident.absences or incident.kind is IncidentKind.NOTICE else Mark.TROUBLE
