"""The `drill` command, which publishes messages while the operator causes failures, and accounts for each message.

The client library's `Ledger` does the publishing and counting. This module runs it and prints its summary.
"""

import time
from collections.abc import Mapping, Sequence
from datetime import UTC, datetime
from threading import Event
from typing import TYPE_CHECKING

import click

from rmqcluster.base.commands import STATUS
from rmqcluster.cli.applications.brokers import servers_of
from rmqcluster.cli.durations import Seconds
from rmqcluster.cli.forwarding import command_line, has_terminal
from rmqcluster.cli.session import Session, command_options
from rmqcluster.cli.terminal import echo_result, ended_in_order, warn
from rmqcluster.errors import BrokerUnavailable, ExitCode
from rmqcluster.operate.targets.choice import Endpoint

if TYPE_CHECKING:
    from rmqcluster.client.ledger import Ledger, PublishOutcome, Summary
    from rmqcluster.operate.targets.stack import StackTarget

PROGRESS_SECONDS = 5.0
COUNTS = ("delivered", "lost", "duplicated", "unexpected")  # known only after the queues have been read


def _drill_of_stack(target: "StackTarget", **_: object) -> int:
    """Run the drill inside the stack, with the options that were typed."""
    from rmqcluster.deploy.swarm.deploy import drill as in_stack

    _verb, *options = map(str, command_line(click.get_current_context()))
    with ended_in_order():
        return in_stack.run(target.inside, options, warn, terminal=has_terminal())


@click.command()
@click.option(
    "--seconds",
    type=Seconds(1, 86400),
    default=60.0,
    show_default=True,
    help="Publish for this many seconds. Ctrl-C ends the drill earlier.",
)
@click.option(
    "--queues",
    type=click.IntRange(1, 100),
    default=3,
    show_default=True,
    help="Create this many quorum queues for the drill.",
)
@click.option(
    "--publishers",
    type=click.IntRange(1, 100),
    default=3,
    show_default=True,
    help="Run this many publishers, each with its own connection.",
)
@command_options(Endpoint.BROKERS, on_stack=_drill_of_stack)
def drill(session: Session, seconds: float, queues: int, publishers: int, as_json: bool) -> int:
    """Count every message while you kill members or pull cables. Exits 1 if a confirmed one is lost.

    Publishes through the brokers of RMQCLUSTER_SERVERS, as an application does with rmqcluster.client, and removes its
    queues afterwards. Messages of other applications are not touched.
    """
    from rmqcluster.client.ledger import Ledger  # few commands need pika

    ledger = Ledger(servers_of(session), queues=queues, publishers=publishers, prefix="drill")
    try:
        ledger.declare()
    except TimeoutError as error:
        raise BrokerUnavailable(f"{error}. See `{STATUS}`") from error
    try:
        _publish(ledger, seconds, quiet=as_json)
        summary = _count(ledger, as_json)
    finally:
        is_removed = _remove_queues(ledger)
    if not summary.is_clean:
        return int(ExitCode.DEGRADED)
    return int(ExitCode.OK if is_removed else ExitCode.UNREACHABLE)


def _count(ledger: "Ledger", as_json: bool) -> "Summary":
    """Consume what the queues hold, print the summary, and return it.

    If the queues cannot be read, print what is known from publishing, and raise BrokerUnavailable.
    """
    try:
        summary = ledger.drain()
    except (TimeoutError, BrokerUnavailable) as error:
        outcomes = ledger.outcomes()
        pause_seconds = ledger.longest_pause_seconds()
        unknown_counts = dict.fromkeys(COUNTS)
        document = {"published": outcomes, **unknown_counts, "longest_pause_seconds": round(pause_seconds, 3)}
        echo_result(as_json, document, "\n".join(_lines(outcomes, ["unknown"] * len(COUNTS), pause_seconds)))
        advice = f"See `{STATUS}`; a new password reaches a running drill only through the file that it was read from"
        message = f"whether a message was lost is unknown, as the queues cannot be read: {error}. {advice}"
        raise BrokerUnavailable(message) from error
    echo_result(as_json, _document(summary), "\n".join(account_lines(summary)))
    return summary


def _remove_queues(ledger: "Ledger") -> bool:
    """Delete the drill's exchange and queues, and tell whether that worked. If not, ask the operator to do it."""
    try:
        ledger.delete()
    except (TimeoutError, BrokerUnavailable) as error:
        warn(f"{error}. Delete the exchange {ledger.exchange} and the queues {', '.join(ledger.queues)} yourself")
        return False
    return True


def _publish(ledger: "Ledger", seconds: float, quiet: bool) -> None:
    """Publish for `seconds` or until Ctrl-C, and print the progress unless `quiet`."""
    ends_at = time.monotonic() + seconds
    pacing = Event()
    ledger.start()
    try:
        while (seconds_left := ends_at - time.monotonic()) > 0:
            pacing.wait(min(seconds_left, PROGRESS_SECONDS))
            if not quiet:
                pause = ledger.longest_pause_seconds()
                click.echo(
                    f"{datetime.now(UTC):%H:%M:%SZ}  {ledger.confirmed():>8} confirmed, longest pause {pause:.1f} s"
                )
    except KeyboardInterrupt:
        click.echo("counting what was delivered", err=True)
    finally:
        ledger.stop()


def account_lines(summary: "Summary") -> list[str]:
    """Return the summary of a drill as lines of text."""
    counts = summary.delivered, len(summary.lost), summary.duplicated, len(summary.unexpected)
    return _lines(summary.outcomes, counts, summary.longest_pause_seconds)


def _lines(outcomes: Mapping["PublishOutcome", int], counts: Sequence[int | str], pause_seconds: float) -> list[str]:
    """Format the figures of a summary. `counts` are in the order of `COUNTS`."""
    by_outcome = ", ".join(f"{outcome} {count}" for outcome, count in outcomes.items())
    return [
        f"published            {sum(outcomes.values())} ({by_outcome})",
        *(f"{name:<21}{count}" for name, count in zip(COUNTS, counts, strict=True)),
        f"longest pause        {pause_seconds:6.2f} s without a confirm",
    ]


def _document(summary: "Summary") -> dict[str, object]:
    return {
        "published": summary.outcomes,
        "delivered": summary.delivered,
        "lost": summary.lost,
        "duplicated": summary.duplicated,
        "unexpected": summary.unexpected,
        "longest_pause_seconds": round(summary.longest_pause_seconds, 3),
    }
