"""The `history` command, which prints the events in Redis: what happened, who did it, and by which rule."""

from contextlib import suppress
from dataclasses import asdict
from functools import partial

import click

from rmqcluster.base.commands import from_member
from rmqcluster.base.retry import Retry, changes
from rmqcluster.cli.session import Session, command_options
from rmqcluster.cli.terminal import echo, echo_json
from rmqcluster.cluster.core.records import Event
from rmqcluster.cluster.status.format import shown, utc
from rmqcluster.cluster.store.redis_store import UNSIGNED
from rmqcluster.errors import StoreUnavailable

WAIT_SECONDS = 5.0  # how long one request to Redis waits for a new event
RETRY_SECONDS_MAX = 60.0  # how long --follow tolerates a silent Redis


@click.command()
@click.option("--follow", is_flag=True, help="Print each new event until Ctrl-C.")
@click.option(
    "--count", type=click.IntRange(1, 1000), default=50, show_default=True, help="Show this many past events."
)
@command_options()
def history(session: Session, follow: bool, count: int, as_json: bool) -> int:
    """Show what happened, oldest first: time (UTC), member, kind, rule, epoch and description.

    With --follow, JSON is line by line.
    """
    events = list(session.store.recent_events(count))
    # Members sign each event with the Erlang cookie. Without it, a forged event cannot be told from a real one.
    if not session.settings.cookie:
        click.echo(f"{UNSIGNED}: these lines are not verified", err=True)
    if not follow:
        if as_json:
            echo_json([asdict(event) for event in events])
        else:
            echo(from_member("\n".join(map(event_line, events))) or "no events yet")
        return 0
    with suppress(KeyboardInterrupt):
        _print(events, as_json)
        # "0-0" is the id before the first entry of a Redis stream.
        _follow(session, events[-1].id if events else "0-0", as_json)
    return 0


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
            echo_json(asdict(event), indent=None)
        else:
            echo(from_member(event_line(event)))


def event_line(event: Event) -> str:
    """Format one event as a line. Its texts come from Redis, so they are escaped for the terminal."""
    rule = f"rule {event.rule} " if event.rule else ""
    epoch = f"epoch {event.epoch} " if event.epoch else ""
    kind = shown(event.shown_kind, 60)
    return f"{utc(event.at)}  {shown(event.actor, 120)}  {kind}  {rule}{epoch}{shown(event.text, 1000)}"
