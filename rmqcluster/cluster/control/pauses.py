"""Pauses and resumes the cluster's automatic actions.

Every pause ends by itself, so that none can be forgotten, and is recorded in the history.
"""

from datetime import UTC, datetime

from rmqcluster.cluster.control.request import OperatorStore
from rmqcluster.cluster.core.records import Event
from rmqcluster.cluster.core.remarks import Code
from rmqcluster.cluster.status.format import shown, utc

SECONDS_MAX = 7 * 24 * 3600  # the longest pause; the callers of `pause` enforce it
WHY_CHARACTERS = 200


def pause(store: OperatorStore, seconds: float, why: str, by: str) -> dict[str, object]:
    """Pause the automatic actions for so many seconds, replacing any current pause. `by` names the operator.

    Returns a description of the pause for JSON output. Raises StoreUnavailable if Redis does not answer.
    """
    until = datetime.now(UTC).timestamp() + seconds
    description = f"until {utc(until)} by {by}" + (f": {shown(why, WHY_CHARACTERS)}" if why else "")
    store.pause(description, seconds)
    store.record_event(Event(by, "pause", description, code=Code.PAUSED, values=(utc(until),)))
    return {"paused": description, "until": until, "seconds": seconds}


def resume(store: OperatorStore, by: str) -> str | None:
    """End the pause, and return its description, or None if there was none. `by` names the operator.

    Raises StoreUnavailable if Redis does not answer.
    """
    paused = store.snapshot().paused
    store.resume()
    if paused is not None:
        store.record_event(Event(by, "resume", f"was paused {paused}"))
    return paused
