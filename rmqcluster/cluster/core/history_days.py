"""Decides which events the lasting history keeps, and under which day. Pure.

Each UTC day has a limit of its own, so no night can push out an earlier one. A day that exceeds it is *thinned*: the
topic that takes the most room loses the middle of its events, and one event says so. A member that flaps therefore
costs only its own repetitions. The oldest day goes when another is added, so a wrong clock erases at most one.
"""

import math
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from datetime import UTC, datetime
from hashlib import sha256

from rmqcluster.cluster.core.records import Event
from rmqcluster.cluster.core.remarks import Code
from rmqcluster.cluster.core.sightings import LOSS_CODES, number_in, subject_of

DAYS_PATH = "/history/days"  # where a supervisor serves its copy
DAYS_KEPT = 20  # not counting days without events
DAY_BYTES_MAX = 256 * 1024
THINNED_BYTES = DAY_BYTES_MAX * 3 // 4  # leaves room, so that not every further event thins the day again
COMINGS_AND_GOINGS = "comings and goings"  # the topic of one member's restarts, after its name
_RESTART_KINDS = ("start", "boot", "crash", "kill", "stop", "stopped", "exit")


def identity(event: Event) -> str:
    """Return what all copies of an event have in common, whichever way they have come."""
    return event.key or event.id


def as_kept(event: Event) -> Event:
    """Return an event from Redis with the time at which its member saw it. Redis may have got it much later."""
    milliseconds = event.key.partition("-")[0]
    return replace(event, at=int(milliseconds) / 1000) if milliseconds.isdecimal() else event


def in_order(events: Iterable[Event]) -> list[Event]:
    """Return the events oldest first, each once. Of its copies, the last counts."""
    unique = {identity(event) or position: event for position, event in enumerate(events)}
    return sorted(unique.values(), key=lambda event: (event.at, len(identity(event)), identity(event)))


def day_of(unix_seconds: float) -> str:
    """Return the UTC date, such as 2026-03-01."""
    return datetime.fromtimestamp(unix_seconds, UTC).date().isoformat()


def thinned(events: Sequence[Event], size_of: Callable[[Event], int]) -> list[Event]:
    """Return what is kept of a day's events, which are given oldest first: at most THINNED_BYTES."""
    starters = {event.operation: event.actor for event in events if event.kind == "operation"}
    topics = defaultdict[str, list[Event]](list)
    omissions = defaultdict[str, list[Event]](list)
    for event in events:
        if event.code == Code.OMITTED and event.values:
            omissions[event.values[0]].append(event)
        else:
            topics[_topic(event, starters)].append(event)
    markers = {topic: _marker(topic, earlier) for topic, earlier in omissions.items()}
    sizes = Counter({topic: sum(map(size_of, of_topic)) for topic, of_topic in topics.items()})
    while sizes.total() + sum(map(size_of, markers.values())) > THINNED_BYTES:
        topic = max(sizes, key=lambda name: (len(topics[name]) > 4, sizes[name]), default="")
        if len(of_topic := topics[topic]) <= 4:  # nothing repeats itself
            break
        kept_at_each_end = len(of_topic) // 3
        middle = of_topic[kept_at_each_end:-kept_at_each_end]
        marker = markers[topic] = _marker(topic, [*middle, markers.get(topic, middle[0])])
        # The gap also takes what lies between it and an earlier one.
        topics[topic] = [event for event in of_topic if not marker.at <= event.at <= number_in(marker, 1)]
        sizes[topic] = sum(map(size_of, topics[topic]))
    kept = in_order([*markers.values(), *(event for of_topic in topics.values() for event in of_topic)])
    excess = sum(map(size_of, kept)) - THINNED_BYTES
    while excess > 0:
        excess -= size_of(kept.pop(len(kept) // 2))
    return kept


def _topic(event: Event, starters: dict[str, str]) -> str:
    """Name the series to which an event belongs. An operation stays together, under whoever began it."""
    if event.operation in starters:
        return f"{starters[event.operation].partition(' pid ')[0]} operations"
    if event.code in LOSS_CODES and event.losses:
        return f"{event.code} {_digest(event.losses[0].account):08x}"  # the topic is shown without a login
    if event.kind in _RESTART_KINDS or event.code in (Code.SERVES, Code.AWAY, Code.LOST):
        return f"{subject_of(event)} {COMINGS_AND_GOINGS}"
    return f"{event.actor.partition(' pid ')[0]} {event.kind}"


def _marker(topic: str, dropped: Sequence[Event]) -> Event:
    """Return the event that stands for those of a topic that were dropped, which may include earlier such events."""
    first_at = min(event.at for event in dropped)
    last_at = max(number_in(event, 1) if event.code == Code.OMITTED else math.ceil(event.at) for event in dropped)
    values = (topic, f"{last_at:.0f}")
    key = f"{round(1000 * first_at)}-{_digest(' '.join(values))}"
    text = f"repeated events are left out until {datetime.fromtimestamp(last_at, UTC):%H:%M:%SZ}: {topic}"
    return Event("history", "omitted", text, at=first_at, id=key, code=Code.OMITTED, values=values, key=key)


def _digest(text: str) -> int:
    return int.from_bytes(sha256(text.encode()).digest()[:4])
