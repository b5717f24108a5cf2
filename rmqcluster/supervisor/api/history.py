"""The handlers of the routes that serve the lasting history, and the shapes of their documents."""

from collections.abc import Sequence
from datetime import UTC, datetime

from rmqcluster.cluster.core.history_days import as_kept, in_order
from rmqcluster.cluster.core.records import INNER_EVENT_FIELDS, Event
from rmqcluster.cluster.core.sightings import SIGHTINGS
from rmqcluster.cluster.status.history import EVENTS_READ
from rmqcluster.cluster.status.incidents import text
from rmqcluster.cluster.status.incidents.incident import Incident
from rmqcluster.supervisor.api.answers import Answer, Context, HistoryReader, as_json

HOURS_MAX = 100_000
EVENTS_SHAPE = [{name: kind for name, kind in Event.__annotations__.items() if name not in INNER_EVENT_FIELDS}]
INCIDENTS_SHAPE = [Incident.__annotations__ | {"events": EVENTS_SHAPE}]
DAYS_SHAPE = {"content": str, "signature": str}


def events(context: Context) -> Answer:
    return newest_events(context.reach.history, context.snapshot.events if context.snapshot else ())


def newest_events(history: HistoryReader, from_redis: Sequence[Event]) -> Answer:
    """Answer with the newest events, oldest first. Only those `from_redis` may be unsigned."""
    merged = in_order([*history.events(), *map(as_kept, from_redis)])
    return as_json([event.as_json() for event in [one for one in merged if one.code not in SIGHTINGS][-EVENTS_READ:]])


def incidents(context: Context) -> Answer:
    """Answer with the incidents, oldest first. They name clients' accounts only if the request has the token."""
    found = context.reach.history.incidents(names_clients=context.request.has_token)
    recent = text.since(found, datetime.now(UTC).timestamp() - 3600 * int(context.given.get("hours", HOURS_MAX)))
    return as_json([text.as_json(incident) for incident in recent])


def days(context: Context) -> Answer:
    """Answer a peer or a command with the list of days, or with one day's events."""
    day, nonce = (context.given.get(name, "") for name in ("day", "nonce"))
    if context.reach.history_days is None:
        return as_json({"content": "", "signature": ""})  # like `NoHistory`; no peer accepts it
    return as_json(context.reach.history_days(day, nonce, context.request.has_reader_key))
