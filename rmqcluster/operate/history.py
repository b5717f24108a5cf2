"""Reads the lasting history for a command, from all supervisors that answer and from Redis. Either may be away."""

from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

from rmqcluster.access.session import Session
from rmqcluster.cluster.core.history_days import as_kept, in_order
from rmqcluster.cluster.core.records import Event
from rmqcluster.cluster.store.history import EventHistory
from rmqcluster.cluster.store.history_exchange import HistoryFetcher
from rmqcluster.cluster.store.keys import EVENTS_KEPT
from rmqcluster.errors import StoreUnavailable
from rmqcluster.operate.status_sources import ADDRESSES_MAX


@dataclass(frozen=True, slots=True)
class HistoryReading:
    """The events, oldest first."""

    events: list[Event]
    last_id: str  # that of the newest event in Redis, from which to follow it
    gap: str  # what may be missing, and why


def read_history(session: Session) -> HistoryReading:
    """Read the whole history. Raises StoreUnavailable if neither Redis nor any supervisor answers."""
    recent: list[Event] = []
    addresses: list[str] = []
    trouble: StoreUnavailable | None = None
    try:
        recent = session.store.recent_events(EVENTS_KEPT)
        addresses = [said.http for said in session.store.snapshot().announcements.values() if said.http]
    except StoreUnavailable as error:
        trouble = error
    history = EventHistory()
    fetcher = HistoryFetcher(history, session.settings)
    with ThreadPoolExecutor(ADDRESSES_MAX) as pool:
        answers = list(pool.map(fetcher.fetch, sorted(addresses or session.supervisors)[:ADDRESSES_MAX]))
    if trouble is not None and not any(answers):
        raise trouble
    gap = "" if any(answers) else "no member has sent its history, so this is only what Redis holds"
    # "0-0" is the id before the first entry of a Redis stream.
    return HistoryReading(in_order([*history.events(), *map(as_kept, recent)]), recent[-1].id if recent else "0-0", gap)
