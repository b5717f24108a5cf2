"""The `history` command, which prints what happened as incidents, with their events beneath."""

from collections.abc import Iterator, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from functools import partial

import click

from rmqcluster.base.commands import Here, from_member
from rmqcluster.base.retry import Retry, changes
from rmqcluster.cli.forwarding import TypedTime
from rmqcluster.cli.session import Session, command_options
from rmqcluster.cli.terminal import echo, echo_json
from rmqcluster.cluster.core.history_days import identity
from rmqcluster.cluster.core.records import Event
from rmqcluster.cluster.core.sightings import SIGHTINGS
from rmqcluster.cluster.status.format import shown, utc
from rmqcluster.cluster.status.incidents import text
from rmqcluster.cluster.status.incidents.incident import Incident
from rmqcluster.cluster.status.incidents.reading import read_incidents
from rmqcluster.cluster.store.redis_store import UNSIGNED
from rmqcluster.errors import StoreUnavailable
from rmqcluster.operate.history import read_history

WAIT_SECONDS = 5.0  # how long one request to Redis waits for a new event
RETRY_SECONDS_MAX = 60.0  # how long --follow tolerates a silent Redis
EVENTS_SHOWN = 50
INCIDENTS_SHOWN = 30


@click.command()
@click.option("--follow", is_flag=True, help="Print each new event until Ctrl-C.")
@click.option(
    "--since",
    type=TypedTime(),
    help=f"Begin at this time, such as 22:00 or 12h, and not {INCIDENTS_SHOWN} incidents ago.",
)
@click.option(
    "--count",
    type=click.IntRange(1),
    help=f"Show this many past events; by default {EVENTS_SHOWN}, or all with --since.",
)
@click.option("--brief", is_flag=True, help="Show only the incidents. With --json, print those instead of the events.")
@command_options()
def history(
    session: Session, follow: bool, since: datetime | None, count: int | None, brief: bool, as_json: bool
) -> int:
    """Show what happened, oldest first, as incidents. Times are in UTC.

    Beneath each are its events: time, member, kind, rule, epoch and description. --follow shows only events, and its
    JSON is line by line.
    """
    if follow and brief:
        raise click.UsageError("--follow shows events, so it does not go with --brief")
    # Members sign each event with the Erlang cookie. Without it, a forged event cannot be told from a real one.
    if not session.settings.cookie:
        click.echo(f"{UNSIGNED}: these lines are not verified", err=True)
    reading = read_history(session)
    if reading.gap:
        click.echo(reading.gap, err=True)
    begins_at = since.timestamp() if since else 0.0
    events = [event for event in reading.events if event.at >= begins_at and event.code not in SIGHTINGS]
    events = events if since and not count else events[-(count or EVENTS_SHOWN) :]
    if follow:
        with suppress(KeyboardInterrupt):
            _print(events, as_json)
            _follow(session, reading.last_id, as_json)
        return 0
    incidents = read_incidents(reading.events, datetime.now(UTC).timestamp(), names_clients=True)
    incidents = text.since(incidents, begins_at) if since else incidents[-INCIDENTS_SHOWN:]
    if as_json:
        echo_json([text.as_json(incident) for incident in incidents] if brief else [one.as_json() for one in events])
    else:
        lines = _lines(incidents, () if brief else events)
        echo("\n".join(lines) or ("nothing has happened since then" if since else "no events yet"))
    return 0


def _lines(incidents: Sequence[Incident], events: Sequence[Event]) -> Iterator[str]:
    """Yield the incidents, with their details from the first of `events` on. Events of no incident go in between."""
    details_from = events[0].at if events else float("inf")
    placed = {identity(event) for incident in incidents for event in incident.events}
    blocks = [(event.at, [_detail(event)]) for event in events if identity(event) not in placed]
    for incident in incidents:
        details = [_detail(event) for event in incident.events if event.at >= details_from]
        blocks.append((incident.began_at, [*text.incident_lines(incident, Here.shell), *details]))
    for _, lines in sorted(blocks, key=lambda block: block[0]):
        yield from lines


def _detail(event: Event) -> str:
    return f"{text.INDENT}| {from_member(event_line(event))}"


def _follow(session: Session, last_id: str, as_json: bool) -> None:
    """Print each event after `last_id` as it arrives, until interrupted.

    Raises StoreUnavailable if Redis stays silent for `RETRY_SECONDS_MAX`.
    """
    retry = Retry(RETRY_SECONDS_MAX, 1.0, (StoreUnavailable,))
    # During an outage every retry fails with the same error, which is printed only once.
    report_if_changed = changes(partial(click.echo, err=True))
    while True:
        wait_for_events = partial(session.store.wait_for_event, last_id, WAIT_SECONDS)
        events = retry.call(wait_for_events, lambda error: report_if_changed(shown(str(error))))
        report_if_changed("")  # Prints nothing, but forgets the last error, so that the next outage is reported too.
        _print(events, as_json)
        last_id = events[-1].id if events else last_id


def _print(events: list[Event], as_json: bool) -> None:
    for event in events:
        if as_json:
            echo_json(event.as_json(), indent=None)
        else:
            echo(from_member(event_line(event)))


def event_line(event: Event) -> str:
    """Format one event as a line. Its texts come from Redis, so they are escaped for the terminal."""
    rule = f"rule {event.rule} " if event.rule else ""
    epoch = f"epoch {event.epoch} " if event.epoch else ""
    kind = shown(event.shown_kind, 60)
    return f"{utc(event.at)}  {shown(event.actor, 120)}  {kind}  {rule}{epoch}{shown(event.text, 1000)}"
