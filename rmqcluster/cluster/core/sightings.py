"""The vocabulary of the events that only the lasting history holds, and of those about commands. Pure.

A *sighting* is an event in which a member notes a change that it sees, such as a peer that no longer serves. Other
events say what a supervisor did, and so would leave out every outage in which it could do nothing.
"""

from enum import StrEnum, auto

from rmqcluster.cluster.core.records import Event
from rmqcluster.cluster.core.remarks import Code

SIGHTINGS = frozenset({Code.SERVES, Code.AWAY, Code.LEFT, Code.ALARMS, Code.REDIS_AWAY, Code.REDIS_BACK, Code.ROLLOUT})
LOSS_CODES = frozenset({Code.LOSS, Code.LARGE_LOSS})
HAS_POINTS = "points"  # the fourth value of a large loss that a restore point may undo
IS_ROLLOUT = "rollout"  # the fourth value of a command that has carried out a rollout


class AbsenceCause(StrEnum):
    """Why a member does not serve. The values are stored."""

    DRAIN = auto()
    STOP = auto()  # on request
    CRASH = auto()  # its broker exited
    ENDED = auto()  # its supervisor stopped or killed its broker
    SILENT = auto()  # its broker does not answer its supervisor
    MINORITY = auto()  # its broker sees no majority
    CUT_OFF = auto()  # the same, while the others have one
    DOWN = auto()  # its broker does not run, for a reason that another event gives
    UNSEEN = auto()  # a peer's broker no longer sees it
    MISSING = auto()  # nobody saw it go


class CommandOutcome(StrEnum):
    """How an operator's command has ended. The values are stored."""

    DONE = auto()
    FAILED = auto()
    INTERRUPTED = auto()


def subject_of(event: Event) -> str:
    """Return the member that an event is about, which for most is the one that wrote it."""
    names_subject = event.code in (Code.SERVES, Code.AWAY, Code.LEFT, Code.LOST) and event.values
    return event.values[0] if names_subject else event.actor


def operation_in(event: Event) -> tuple[str, str]:
    """Return the kind and the subject of the operation that this event begins. Either may be empty."""
    kind, subject, *_ = *(event.values if event.code == Code.OPERATION else ()), "", ""
    return kind, subject


def number_in(event: Event, position: int) -> float:
    """Return one of the event's values as a number, or 0 if it has no such number."""
    text = event.values[position] if position < len(event.values) else ""
    return float(text) if text.isascii() and text.replace(".", "", 1).isdigit() and len(text) < 20 else 0.0
