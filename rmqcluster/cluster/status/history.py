"""What the history adds to a status: since when a member is lost or stopped, and where the master label came from.

The times are those of Redis and of this machine: good enough for people, never for a decision.
"""

from collections.abc import Iterable, Sequence

from rmqcluster.cluster.core.records import Event, Moved, Past
from rmqcluster.cluster.core.remarks import Code

EVENTS_READ = 200  # how far back to look
REMOVED_SECONDS = 60.0  # a member that is removed later than this has outlived the failure


def read_past(events: Iterable[Event], unix_seconds: float) -> Past:
    """`events` oldest first, as the store gives them; what cannot be understood is left out."""
    events = tuple(events)
    lost: dict[str, float] = {}
    stopped: dict[str, float] = {}
    restored: dict[str, float] = {}
    minority: float | None = None
    moved: Moved | None = None
    for event in events:
        age = max(0.0, unix_seconds - event.at)
        if event.actor in lost:
            lost[event.actor] = age  # it has been back since
        if node := lost_by(event):
            lost[node] = age
        elif event.code == Code.MOVED and len(event.values) > 1:
            moved = Moved(event.values[1], event.values[0], event.at, event.epoch)
        elif event.code == Code.STOP_REQUESTED:
            stopped[event.actor] = age
        elif event.kind == "stopped":  # the only trace of a stop while the broker was down
            stopped.setdefault(event.actor, age)
        elif event.kind in ("start", "boot"):
            stopped.pop(event.actor, None)
            if event.code == Code.RESTORED:
                restored[event.actor] = age
        elif event.code == Code.MINORITY:
            minority = age
        elif event.kind == "TakeLease":
            minority = None
    return Past(lost, stopped, restored, minority, moved, *_failures(events, unix_seconds), *_foundings(events))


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
    """The member whose loss it reports, if any."""
    return event.values[0] if event.code == Code.LOST and event.values else ""


def _failures(events: Sequence[Event], unix_seconds: float) -> tuple[dict[str, tuple[float, str]], frozenset[str]]:
    """Why supervisors exited, and which were started again. A failure counts until the next attempt is over."""
    failed: dict[str, tuple[Event, set[str]]] = {}  # with the steps of the next attempt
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
