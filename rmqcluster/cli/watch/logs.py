"""The `logs` command, which merges by time the logs of a cluster's members and services."""

from datetime import UTC, datetime, timedelta

import click

from rmqcluster.cli.completing import member_names
from rmqcluster.cli.deployment import AnyDeployment
from rmqcluster.cli.log_lines import LEVELS, LINES, LogQuery
from rmqcluster.cli.maintain.pause import seconds_of
from rmqcluster.cli.session import deployment_options, json_option


@click.command()
@click.option("--follow", is_flag=True, help="Print new lines as they come, until Ctrl-C.")
@click.option(
    "--lines",
    type=click.IntRange(1),
    help=f"Show this many of the last lines. The default is {LINES}, or all lines with --since.",
)
@click.option("--per-service", is_flag=True, help="Show that many lines of each log, however old they are.")
@click.option(
    "--since",
    "seconds",
    callback=seconds_of,
    metavar="D",
    help="Show only lines that are not older than this, such as 90s, 10m or 2h.",
)
@click.option(
    "--member",
    "members",
    metavar="N",
    multiple=True,
    shell_complete=member_names,
    help="Show only the log of this member. May be repeated.",
)
@click.option(
    "--level",
    type=click.Choice(LEVELS),
    default="info",
    help="Leave out the brokers' lines that are less severe than this level.",
)
@click.argument("names", nargs=-1, shell_complete=member_names)
@json_option
@deployment_options()
def logs(
    deployment: AnyDeployment,
    follow: bool,
    lines: int | None,
    per_service: bool,
    seconds: float | None,
    members: tuple[str, ...],
    level: str,
    names: tuple[str, ...],
    as_json: bool,
) -> int:
    """Show all logs as one, in the order of time, or those of the members and services in NAMES.

    With --follow, JSON is line by line.
    """
    since = datetime.now(UTC) - timedelta(seconds=seconds) if seconds else None
    count = lines or (None if since else LINES)
    return deployment.logs(LogQuery((*members, *names), count, since, level, follow, as_json, per_service))
