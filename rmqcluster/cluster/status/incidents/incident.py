"""The record of an incident: one entry of the history as an operator reads it, made from any number of events.

Times are Unix seconds by the clocks of several hosts, which is good enough to show, but never to decide by. The texts
are safe for a terminal, but not escaped for HTML.
"""

from dataclasses import dataclass
from enum import StrEnum, auto

from rmqcluster.cluster.core.records import Event


class IncidentKind(StrEnum):
    """What an incident is about. The values are part of `/incidents`."""

    OUTAGE = auto()  # members were down or cut off, and no command had asked for that
    LOST_DISK = auto()  # a member came back without its data
    ALARM = auto()  # a memory or disk alarm blocked the publishers
    REDIS = auto()  # Redis was unreachable, or lost its contents
    LOSS = auto()  # queues that held messages were purged or deleted
    CHANGE = auto()  # something planned: a rollout, a stop, or another command
    NOTICE = auto()  # anything else that an operator should know, such as a repair or a warning


class IncidentState(StrEnum):
    """How far an incident has come. The values are part of `/incidents`."""

    ONGOING = auto()
    ENDED = auto()
    UNFINISHED = auto()  # a change was interrupted, refused or has failed


@dataclass(frozen=True, slots=True)
class Absence:
    """A period in which one member served no clients."""

    node: str
    began_at: float
    ended_at: float | None  # None while it lasts
    is_planned: bool


@dataclass(frozen=True, slots=True)
class Incident:
    """What happened, how it affected the clients, and what ended it. Each text has whole sentences, or is empty."""

    id: str  # that of its first event
    kind: IncidentKind
    state: IncidentState
    began_at: float
    ended_at: float | None  # None while it goes on; equal to `began_at` for a single moment
    title: str  # without a full stop, such as "rabbitmq2 crashed"
    clients: str = ""  # how they were affected, and for how long
    affected_seconds: float | None = 0.0  # for how long any of them were; None if that is unknown
    ending: str = ""  # what ended it
    by: str = ""  # the operator or account that caused it, if that is known; the title names it too
    do: str = ""  # an `Advice` with the command that undoes or continues it
    absences: tuple[Absence, ...] = ()
    events: tuple[Event, ...] = ()  # the details, oldest first
