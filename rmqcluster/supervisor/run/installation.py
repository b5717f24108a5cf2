"""Follows the installed RabbitMQ, which a package manager may replace while the supervisor runs.

Each version has a directory of its own, and an upgrade deletes the old one.
"""

import os
import time
from collections.abc import Callable
from contextlib import suppress

from rmqcluster.broker.node.boot import RabbitProcess
from rmqcluster.broker.node.ctl import Ctl
from rmqcluster.broker.version import Scripts
from rmqcluster.errors import ConfigurationError
from rmqcluster.supervisor.agent.journal import Journal

SEARCH_SECONDS = 15.0  # between two searches, while the broker runs and its RabbitMQ is still installed


class InstallationWatch:
    """Keeps the tools and the next boot on the RabbitMQ that `find` returns. `first` is the one found at the start."""

    def __init__(
        self,
        find: Callable[[], Scripts],
        first: Scripts,
        broker: RabbitProcess,
        ctl: Ctl,
        journal: Journal,
        monotonic: Callable[[], float] = time.monotonic,
    ) -> None:
        self._find = find
        self._first = first
        self._installed = first
        self._broker = broker
        self._ctl = ctl
        self._journal = journal
        self._monotonic = monotonic
        self._search_at = monotonic()

    def follow(self) -> str | None:
        """Find the installation again, and return its version if the member needs a restart for it.

        Call this before a tick observes the broker, so that the rules check the very version that would boot.
        """
        is_due = self._monotonic() >= self._search_at or not os.access(self._installed.path("rabbitmq-server"), os.F_OK)
        if is_due or self._broker.pid is None:
            self._search()
        if self._broker.pid is None:
            self._broker.scripts = self._installed
        # What a member provisions depends on the series, and is worked out only when its supervisor starts.
        is_current = self._broker.scripts == self._installed and self._first.series == self._installed.series
        return None if is_current else self._installed.version

    def _search(self) -> None:
        self._search_at = self._monotonic() + SEARCH_SECONDS
        # In the middle of an upgrade there may be no RabbitMQ, or only a wrapper, whose version cannot be checked.
        with suppress(ConfigurationError, OSError):
            scripts = self._find()
            if scripts != self._installed and scripts.version is not None:
                self._installed = scripts
                self._ctl.use(scripts)
                self._journal.say(f"{scripts} was installed; the broker's next boot uses it", kind="warning")
