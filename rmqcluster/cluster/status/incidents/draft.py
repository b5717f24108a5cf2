"""An incident while its events are being collected, and the words that all kinds of incident share."""

from collections.abc import Iterable
from dataclasses import dataclass, field

from rmqcluster.base.text import is_node_name
from rmqcluster.cluster.core.records import Event
from rmqcluster.cluster.status.format import name, short_name, shown
from rmqcluster.cluster.status.incidents.absences import AbsenceTrace
from rmqcluster.cluster.status.incidents.incident import IncidentKind, IncidentState

SKEW_SECONDS = 5.0  # by how much the times of two hosts, or of two witnesses, may disagree
NOT_AFFECTED = "Clients were not affected."


@dataclass(slots=True, eq=False)
class IncidentDraft:
    """The fields of an `Incident` so far."""

    kind: IncidentKind
    began_at: float
    ended_at: float | None
    title: str = ""
    events: list[Event] = field(default_factory=list)
    absences: list[AbsenceTrace] = field(default_factory=list)
    clients: str = ""  # if empty, it follows from the absences
    affected_seconds: float | None = 0.0
    ending: str = ""
    by: str = ""
    do: str = ""
    is_unfinished: bool = False
    may_stop_members: bool = False
    is_rollout: bool = False  # it restarts members or Redis, and requests operations, in the course of its work

    @property
    def state(self) -> IncidentState:
        if self.is_unfinished:
            return IncidentState.UNFINISHED
        return IncidentState.ONGOING if self.ended_at is None else IncidentState.ENDED

    def covers(self, at: float, after_seconds: float = SKEW_SECONDS) -> bool:
        """Tell whether a time lies within this incident, or up to `after_seconds` behind it."""
        return self.began_at - SKEW_SECONDS <= at and (self.ended_at is None or at <= self.ended_at + after_seconds)


def member(node: str) -> str:
    return short_name(name(node))


def members(nodes: Iterable[str]) -> str:
    """Name members in a sentence, each once, as in "a, b and c"."""
    *others, last = sorted(set(map(member, nodes)))
    return f"{', '.join(others)} and {last}" if others else last


def who(actor: str) -> str:
    """Name whoever wrote an event: a member, or an operator without the id of their process."""
    if is_node_name(actor):
        return member(actor)
    return shown(actor.removeprefix("operator ").partition(" pid ")[0], 120)


def sentence(text: str) -> str:
    return f"{shown(text).rstrip('. ')}."
