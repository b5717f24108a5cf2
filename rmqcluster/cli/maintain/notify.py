"""`notify`: whether notifications are set up and get through."""

import os
from contextlib import closing
from dataclasses import asdict

import click

from rmqcluster.cli.session import Session, command_options, echo_result
from rmqcluster.commands import Command
from rmqcluster.config.load import load
from rmqcluster.config.settings import Settings
from rmqcluster.config.table import HEARTBEAT_URL, NOTIFY_URL
from rmqcluster.demo import layout, node, state
from rmqcluster.errors import ConfigurationError, ExitCode
from rmqcluster.notify import messages
from rmqcluster.notify.delivery import Courier
from rmqcluster.notify.outbox import DELIVERED, UNDELIVERED
from rmqcluster.process.children import Children
from rmqcluster.process.interpreter import Interpreter
from rmqcluster.run.notifier import origin_of
from rmqcluster.status.format import shown, utc
from rmqcluster.store.keys import EVENTS_KEPT

EVENTS_SHOWN = 20


@click.command()
@click.option("--test", is_flag=True, help="Send a test notification, and call the heartbeat URL once.")
@command_options()
def notify(session: Session, test: bool, as_json: bool) -> int:
    """Show the last notifications and failures to deliver one, or send a test. A failed test exits with 1."""
    settings = _member_settings(session)
    is_set = {NOTIFY_URL.name: bool(settings.notify_url), HEARTBEAT_URL.name: bool(settings.heartbeat_url)}
    # To a command, a member's invalid setting is only a warning, and would look like one that is not set.
    unusable = tuple(name for name in is_set if not is_set[name])
    if problems := [warning for warning in settings.warnings if warning.startswith(unusable)]:
        raise ConfigurationError("\n".join(problems))
    if test:
        return _test(settings, as_json)
    history = session.store.recent_events(EVENTS_KEPT)
    events = [event for event in history if event.kind in (DELIVERED, UNDELIVERED)][-EVENTS_SHOWN:]
    lines = [f"{name}: {'set' if is_set[name] else 'not set'}" for name in is_set]
    lines += [f"{utc(event.at)}  {shown(event.actor)}  {event.kind}  {shown(event.text)}" for event in events]
    if not events:
        lines.append(f"the history has no notification. To send a test, type:  {Command('notify --test')}")
    return echo_result(as_json, {"set": is_set, "events": [asdict(event) for event in events]}, "\n".join(lines))


def _member_settings(session: Session) -> Settings:
    """Those of the demo's commands do not tell that it is a demo, so a test would advise another cluster's status."""
    if not session.demo:
        return session.settings
    demo = state.load(layout.default_directory())
    return load(node.environment(demo, demo.nodes[0]), None, role="client")


def _test(settings: Settings, as_json: bool) -> int:
    failures = {}
    with closing(Interpreter()) as python:
        courier = Courier(Children(), python, os.environ)
        if settings.notify_url:
            failures[NOTIFY_URL.name] = courier.send(settings.notify_url, messages.trial(origin_of(settings)))
        if settings.heartbeat_url:
            failures[HEARTBEAT_URL.name] = courier.call(settings.heartbeat_url)
    if not failures:
        raise ConfigurationError(
            f"nothing was sent: neither {NOTIFY_URL.name} nor {HEARTBEAT_URL.name} is set. Give one to the members "
            "and roll that out, as docs/notifications.md shows; on plain hosts, run this with a member's settings"
        )
    document = {name: {"delivered": not failure, "reason": failure or None} for name, failure in failures.items()}
    lines = (f"{name}: FAILED, {failure}" if failure else f"{name}: delivered" for name, failure in failures.items())
    echo_result(as_json, document, "\n".join(lines))
    return int(ExitCode.DEGRADED if any(failures.values()) else ExitCode.OK)
