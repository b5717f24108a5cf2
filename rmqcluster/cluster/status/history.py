"""What the cluster's history of events adds to a status, such as since when a member has been lost or stopped.

The ages compare the clock of Redis with that of this machine. That is good enough to show, but never to decide by.
"""

from collections.abc import Iterable, Sequence

from rmqcluster.cluster.core.records import Event, Moved, Past
from rmqcluster.cluster.core.remarks import Code

EVENTS_READ = 200  # how many of the newest events are read
# If a member is reported lost this long after its failure, it has run in between, and the failure is dropped.
REMOVED_SECONDS = 60.0


def read_past(events: Iterable[Event], unix_seconds: float) -> Past:
    """Summarise the events, which are given oldest first. `unix_seconds` is the current time.

    Events that cannot be understood are ignored.
    """
    events = tuple(events)
    lost_ages: dict[str, float] = {}
    stopped_ages: dict[str, float] = {}
    restored_ages: dict[str, float] = {}
    minority_age: float | None = None
    moved: Moved | None = None
    for event in events:
        age = max(0.0, unix_seconds - event.at)
        if event.actor in lost_ages:
            # A lost member that writes an event was back then, so any present absence is no older than this.
            lost_ages[event.actor] = age
        if node := lost_by(event):
            lost_ages[node] = age
        elif event.code == Code.MOVED and len(event.values) > 1:
            moved = Moved(event.values[1], event.values[0], event.at, event.epoch)
        elif event.code == Code.STOP_REQUESTED:
            stopped_ages[event.actor] = age
        elif event.kind == "stopped":  # This is the only trace of a stop that was requested while the broker was down.
            stopped_ages.setdefault(event.actor, age)
        elif event.kind in ("start", "boot", "exit"):  # A start that fails early leaves only its exit.
            stopped_ages.pop(event.actor, None)
            if event.code == Code.RESTORED:
                restored_ages[event.actor] = age
        elif event.code == Code.MINORITY:
            minority_age = age
        elif event.kind == "TakeLease":
            minority_age = None
    return Past(
        lost_ages,
        stopped_ages,
        restored_ages,
        minority_age,
        moved,
        *_failures(events, unix_seconds),
        *_foundings(events),
    )


def _foundings(events: Sequence[Event]) -> tuple[int, str]:
    """Count the foundings since the last commit, and find why a founder last gave up."""
    founders: list[str] = []
    reason = ""
    for event in events:
        if event.kind == "CommitFounding":
            founders.clear()
            reason = ""
        elif event.kind == "ClaimFounding":
            founders.append(event.actor)
        elif event.kind in ("kill", "AbandonClaim") and event.actor in founders[-1:]:
            reason = event.text
    return len(founders), reason


def lost_by(event: Event) -> str:
    """Return the member whose loss this event reports, or "" if it is another kind of event."""
    return event.values[0] if event.code == Code.LOST and event.values else ""


def _failures(events: Sequence[Event], unix_seconds: float) -> tuple[dict[str, tuple[float, str]], frozenset[str]]:
    """Return the age and cause of each supervisor's failure, and the nodes that have been started again since.

    A failure counts until the next attempt is over, which shows in a stop, or in a second start or boot.
    """
    failed: dict[str, tuple[Event, set[str]]] = {}  # by node: the exit, and the steps that its next attempt has taken
    for event in events:
        removed = lost_by(event)
        node = removed or event.actor
        if event.kind == "exit":
            failed[node] = (event, set())
        elif node in failed:
            failure, steps = failed[node]
            if event.kind in (*steps, "stop", "stopped") or (removed and event.at - failure.at > REMOVED_SECONDS):
                del failed[node]
            elif event.kind in ("start", "boot"):
                steps.add(event.kind)
    causes = {node: (max(0.0, unix_seconds - event.at), event.text) for node, (event, _) in failed.items()}
    return causes, frozenset(node for node, (_, steps) in failed.items() if steps)
