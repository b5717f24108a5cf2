"""`drill`: counts every message while members are killed, and reports the outcome of each."""

import time
from datetime import UTC, datetime
from threading import Event
from typing import TYPE_CHECKING

import click

from rmqcluster.cli.applications.brokers import servers_of
from rmqcluster.cli.durations import Seconds
from rmqcluster.cli.session import Session, command_options, echo_json
from rmqcluster.commands import STATUS
from rmqcluster.errors import BrokerUnavailable, ExitCode

if TYPE_CHECKING:
    from rmqcluster.client.ledger import Ledger, Summary

PROGRESS_SECONDS = 5.0


@click.command()
@click.option("--seconds", type=Seconds(1, 86400), default=60.0, show_default=True, help="Ctrl-C ends it, too.")
@click.option("--queues", type=click.IntRange(1, 100), default=3, show_default=True, help="Quorum queues of its own.")
@click.option("--publishers", type=click.IntRange(1, 100), default=3, show_default=True, help="Each has a connection.")
@command_options()
def drill(session: Session, seconds: float, queues: int, publishers: int, as_json: bool) -> int:
    """Count every message while you kill members or pull cables. Exits 1 if a confirmed one is lost.

    Publishes through the brokers of RMQCLUSTER_SERVERS, as an application does with rmqcluster.client, and removes its
    queues afterwards. Messages of other applications are not touched.
    """
    from rmqcluster.client.ledger import Ledger  # few commands need pika

    ledger = Ledger(servers_of(session), queues=queues, publishers=publishers, prefix="drill")
    try:
        ledger.declare()
        try:
            _publish(ledger, seconds, quiet=as_json)
            summary = ledger.drain()
        finally:
            ledger.delete()
    except TimeoutError as error:
        raise BrokerUnavailable(f"{error}. See `{STATUS}`") from error
    if as_json:
        echo_json(_document(summary))
    else:
        click.echo("\n".join(account_lines(summary)))
    return int(ExitCode.OK if summary.is_clean else ExitCode.DEGRADED)


def _publish(ledger: "Ledger", seconds: float, quiet: bool) -> None:
    ends_at, waiting = time.monotonic() + seconds, Event()
    ledger.start()
    try:
        while (left := ends_at - time.monotonic()) > 0:
            waiting.wait(min(left, PROGRESS_SECONDS))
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
    """The account for people."""
    apart = ", ".join(f"{outcome} {count}" for outcome, count in summary.outcomes.items())
    return [
        f"published            {sum(summary.outcomes.values())} ({apart})",
        f"delivered            {summary.delivered}",
        f"lost                 {len(summary.lost)}",
        f"duplicated           {summary.duplicated}",
        f"unexpected           {len(summary.unexpected)}",
        f"longest pause        {summary.longest_pause_seconds:6.2f} s without a confirm",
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
