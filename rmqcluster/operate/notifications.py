"""Reads the members' settings for notifications, lists what was sent, and sends a test to the receivers."""

import os
from collections.abc import Mapping
from contextlib import closing
from pathlib import Path

from rmqcluster.access.session import Session
from rmqcluster.base.config.host_settings import settings_file
from rmqcluster.base.config.load import load
from rmqcluster.base.config.settings import Settings
from rmqcluster.base.config.sources import Reader
from rmqcluster.base.config.table import HEARTBEAT_URL, NOTIFY_URL
from rmqcluster.base.process.children import Children
from rmqcluster.base.process.interpreter import Interpreter
from rmqcluster.cluster.core.records import Event
from rmqcluster.cluster.store.keys import EVENTS_KEPT
from rmqcluster.deploy.demo import layout, node, state
from rmqcluster.errors import ConfigurationError
from rmqcluster.supervisor.notify import messages
from rmqcluster.supervisor.notify.delivery import Courier
from rmqcluster.supervisor.notify.outbox import DELIVERED, UNDELIVERED
from rmqcluster.supervisor.run.notifier import origin_of


def member_settings(session: Session) -> Settings:
    """Load the settings with which members send notifications. Raises ConfigurationError for an unusable URL.

    Except for the demo, they come from this process's environment and `.env`, which are taken to be a member's.
    """
    if not session.demo:
        return _with_usable_urls(os.environ, settings_file(os.environ))
    # Use a demo member's settings. Those of its commands do not show that it is a demo, so the test message would
    # name the `status` command of another cluster.
    demo = state.load(layout.default_directory())
    return _with_usable_urls(node.environment(demo, demo.nodes[0]), None)


def _with_usable_urls(environ: Mapping[str, str], dotenv_path: Path | None) -> Settings:
    """Load the settings, after checking the receivers' URLs as strictly as a member does.

    A command's own settings treat an invalid URL as if it were not set.
    """
    reader = Reader(environ, dotenv_path, lenient=False)
    for setting in (NOTIFY_URL, HEARTBEAT_URL):
        reader.secret(setting)
    if reader.problems:
        raise ConfigurationError("\n".join(reader.problems))
    return load(environ, dotenv_path, role="client")


def recent_deliveries(session: Session) -> list[Event]:
    """Return the history's events about sent notifications, including failed ones, oldest first."""
    return [event for event in session.store.recent_events(EVENTS_KEPT) if event.kind in (DELIVERED, UNDELIVERED)]


def send_test(settings: Settings) -> dict[str, str]:
    """Send a test notification, and call the heartbeat URL.

    Return, for each of the two settings that is set, why it failed, or "" if it worked. Raises ConfigurationError if
    neither is set.
    """
    failures = {}
    with closing(Interpreter()) as python:
        courier = Courier(Children(), python, os.environ, ca=settings.notify_ca)
        if settings.notify_url:
            failures[NOTIFY_URL.name] = courier.send(settings.notify_url, messages.trial(origin_of(settings)))
        if settings.heartbeat_url:
            failures[HEARTBEAT_URL.name] = courier.call(settings.heartbeat_url)
    if not failures:
        raise ConfigurationError(
            f"nothing was sent: neither {NOTIFY_URL.name} nor {HEARTBEAT_URL.name} is set. Give one to the members "
            "and roll that out, as docs/monitoring.md shows; on plain hosts, run this with a member's settings"
        )
    return failures
