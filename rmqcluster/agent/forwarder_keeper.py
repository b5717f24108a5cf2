"""Keeps a migration's forwarder running on the lease holder. A process of its own: no supervisor imports pika."""

import json
import math
import os
from collections.abc import Mapping
from signal import SIGTERM

from rmqcluster.agent.journal import Journal
from rmqcluster.config import table
from rmqcluster.config.settings import Rights, Settings
from rmqcluster.core import upkeep
from rmqcluster.core.model import Observation
from rmqcluster.errors import CommandFailed
from rmqcluster.process.children import Child, Children
from rmqcluster.process.interpreter import Interpreter

PROGRAM = ("-m", "rmqcluster.operate.migration.forwarder")
RESTART_SECONDS = 5.0


def is_wanted(o: Observation) -> bool | None:
    """None if that is unknown: a forwarder goes on while Redis is away, and the source admits only one at a time."""
    if o.stop_asked_at is not None:
        return False
    if o.store is None or o.store.lease is None:
        return None
    if not upkeep.holds_lease(o):
        return False
    return None if o.queues is None else bool(o.queues.migration and o.queues.migration.vhosts)


class ForwarderKeeper:
    def __init__(
        self, settings: Settings, environment: Mapping[str, str], python: Interpreter, children: Children, log: Journal
    ) -> None:
        self._settings, self._environment, self._children, self._log = settings, environment, children, log
        self._python = python
        self._child: Child | None = None
        self._started_at = -math.inf

    def follow(self, o: Observation) -> None:
        """On the main thread. Never blocks."""
        wanted = is_wanted(o)
        if self._child is not None and self._child.exit_status is None:
            if wanted is False:
                self._child.signal(SIGTERM)  # it ends its batch first
        elif wanted and o.now > self._started_at + RESTART_SECONDS:
            self._started_at = o.now
            try:
                self._child = self._start()
            except (CommandFailed, OSError) as error:
                self._log.say(f"the forwarder of the migration cannot be started: {error}", kind="trouble")

    def _start(self) -> Child:
        """Of the secrets, it gets only the administrator's password, as it was read: its file may be root's alone."""
        hidden = {name for row in table.ROWS.values() if row.secret for name in row.names}
        hidden |= {name for name in (*table.ROWS, *self._environment) if name.startswith("MQ_")}
        environment = {**self._environment, **dict.fromkeys(hidden, "")}  # an empty one also hides that in `.env`
        admin = next((account for account in self._settings.accounts if account.rights is Rights.ADMINISTRATOR), None)
        with os.fdopen(os.memfd_create("secrets"), "w+") as given:
            json.dump({"MQ_ADMIN_USER": admin.name, "MQ_ADMIN_PASS": admin.password.value} if admin else {}, given)
            given.seek(0)
            python = self._python
            argv, variables = [*python.argv, *PROGRAM], python.environment(environment)
            return self._children.spawn(argv, env=variables, stdin=given.fileno(), pass_fds=python.descriptors)
