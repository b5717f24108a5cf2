"""The `notify` command, which shows whether notifications are set up and get through."""

import click

from rmqcluster.base.commands import Command
from rmqcluster.base.config.table import HEARTBEAT_URL, NOTIFY_URL
from rmqcluster.cli.session import Session, command_options
from rmqcluster.cli.terminal import echo_result
from rmqcluster.cluster.status.format import shown, utc
from rmqcluster.errors import ExitCode
from rmqcluster.operate.notifications import member_settings, recent_deliveries, send_test

EVENTS_SHOWN = 20


@click.command()
@click.option("--test", is_flag=True, help="Send a test notification, and call the heartbeat URL once.")
@command_options()
def notify(session: Session, test: bool, as_json: bool) -> int:
    """Show the last notifications and failures to deliver one, or send a test. A failed test exits with 1."""
    settings = member_settings(session)
    is_set = {NOTIFY_URL.name: bool(settings.notify_url), HEARTBEAT_URL.name: bool(settings.heartbeat_url)}
    if test:
        return _echo_test(send_test(settings), as_json)
    events = recent_deliveries(session)[-EVENTS_SHOWN:]
    lines = [f"{name}: {'set' if is_set[name] else 'not set'}" for name in is_set]
    lines += [f"{utc(event.at)}  {shown(event.actor)}  {event.kind}  {shown(event.text)}" for event in events]
    if not events:
        lines.append(f"the history has no notification. To send a test, type:  {Command('notify --test')}")
    return echo_result(as_json, {"set": is_set, "events": [event.as_json() for event in events]}, "\n".join(lines))


def _echo_test(failures: dict[str, str], as_json: bool) -> int:
    """Print the result of a test, and return the exit code.

    `failures` maps each destination to the reason why delivery failed, or to "" if it worked.
    """
    document = {name: {"delivered": not failure, "reason": failure or None} for name, failure in failures.items()}
    lines = (f"{name}: FAILED, {failure}" if failure else f"{name}: delivered" for name, failure in failures.items())
    echo_result(as_json, document, "\n".join(lines))
    return int(ExitCode.DEGRADED if any(failures.values()) else ExitCode.OK)
