"""Pauses of the automatic actions. Each ends by itself, so none is forgotten, and is in the history."""

from datetime import UTC, datetime

from rmqcluster.cluster.control.request import OperatorStore
from rmqcluster.cluster.core.records import Event
from rmqcluster.cluster.core.remarks import Code
from rmqcluster.cluster.status.format import shown, utc

SECONDS_MAX = 7 * 24 * 3600
WHY_CHARACTERS = 200


def pause(store: OperatorStore, seconds: float, why: str, by: str) -> dict[str, object]:
    """Begin one, or replace the one that lasts. Returns it for a program; raises StoreUnavailable."""
    until = datetime.now(UTC).timestamp() + seconds
    words = f"until {utc(until)} by {by}" + (f": {shown(why, WHY_CHARACTERS)}" if why else "")
    store.pause(words, seconds)
    store.record_event(Event(by, "pause", words, code=Code.PAUSED, values=(utc(until),)))
    return {"paused": words, "until": until, "seconds": seconds}


def resume(store: OperatorStore, by: str) -> str | None:
    """End it. Returns what it was, None if there was none; raises StoreUnavailable."""
    paused = store.snapshot().paused
    store.resume()
    if paused is not None:
        store.record_event(Event(by, "resume", f"was paused {paused}"))
    return paused
