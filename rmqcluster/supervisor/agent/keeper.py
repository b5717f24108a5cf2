"""Keeps the lease holder's own processes running: a migration's forwarder, and the finisher of a conversion.

They are processes so that no supervisor imports pika, or waits for them.
"""

import json
import math
import os
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from signal import SIGTERM

from rmqcluster.base.atomic import write_file
from rmqcluster.base.config import default_account, table
from rmqcluster.base.config.settings import Rights, Settings
from rmqcluster.base.config.signatures import signer
from rmqcluster.base.process import syscalls
from rmqcluster.base.process.children import Child, Children
from rmqcluster.base.process.interpreter import Interpreter
from rmqcluster.cluster.core import upkeep
from rmqcluster.cluster.core.disk import DiskKind
from rmqcluster.cluster.core.model import Observation
from rmqcluster.cluster.core.queues.helpers import MIGRATION
from rmqcluster.errors import CommandFailed
from rmqcluster.supervisor.agent.conversion_watch import ConversionWatch
from rmqcluster.supervisor.agent.journal import Journal

RESTART_SECONDS, INHERIT_SECONDS = 5.0, 30.0
JOURNAL_KEYS = "JOURNAL_KEYS"  # among the secrets of a forwarder
SIGNING_FILE = "signs-journals"  # beside the marker: this volume has no journal to inherit


@dataclass(frozen=True, slots=True)
class Job:
    """`is_wanted` also gets the time at which the last process that exited with 0 was started.

    True starts a process, False ends it, and None leaves it as it is.
    """

    title: str
    module: str
    is_wanted: Callable[[Observation, float | None], bool | None]
    secrets: Callable[[Settings], Mapping[str, str]]  # the only ones that it gets, by their variables
    follows_rotation: bool = False  # it is started anew when those change
    restart_seconds: float = RESTART_SECONDS


def is_wanted(o: Observation) -> bool | None:
    """None if that is unknown: a forwarder goes on while Redis is away, and the source admits only one at a time."""
    if o.stop_asked_at is not None:
        return False
    if o.store is None or o.store.lease is None:
        return None
    if not upkeep.holds_lease(o):
        return False
    return None if o.queues is None else bool(o.queues.migration and o.queues.migration.vhosts)


def forwarder() -> Job:
    module = "rmqcluster.operate.migration.forwarder"
    return Job("the forwarder of the migration", module, lambda o, _: is_wanted(o), _for_journal, follows_rotation=True)


def heir(settings: Settings) -> Job:
    """The forwarder follows only a signed journal, and earlier releases signed none.

    So a member that has run one of those signs, once, the journal that it finds: it would have followed that anyway.
    """
    file = settings.paths.mnesia_base / "rmqcluster" / settings.node / SIGNING_FILE
    is_over = file.exists()
    # Earlier releases neither created the default account, nor could migrate with it.
    may_have_migrated = bool(_administrator(settings)) and settings.default_account is None

    def is_needed(o: Observation, done_at: float | None) -> bool | None:
        nonlocal is_over
        if not is_over and (done_at is not None or o.disk.kind is not DiskKind.DATA or not may_have_migrated):
            is_over = True
            with suppress(OSError):  # a full disk is reported elsewhere
                write_file(file, b"")
        return False if is_over or o.stop_asked_at is not None else o.view is not None or None

    module = "rmqcluster.operate.migration.heir"
    return Job("the check for an earlier migration", module, is_needed, _for_journal, restart_seconds=INHERIT_SECONDS)


def finisher() -> Job:
    """Once started, it goes on without the lease: its record in Redis keeps a second one out."""
    watch = ConversionWatch()

    def is_needed(o: Observation, checked_at: float | None) -> bool | None:
        return False if o.stop_asked_at is not None else watch.may_be_abandoned(o, checked_at) or None

    return Job("the finisher of the conversion", "rmqcluster.operate.conversion.finisher", is_needed, _cookie_and_redis)


def _administrator(settings: Settings) -> dict[str, str]:
    admin = next((account for account in settings.known_accounts if account.rights is Rights.ADMINISTRATOR), None)
    return {"MQ_ADMIN_USER": admin.name, "MQ_ADMIN_PASS": admin.password.value} if admin else {}


def _for_journal(settings: Settings) -> dict[str, str]:
    return {**_administrator(settings), JOURNAL_KEYS: " ".join(key.value for key in signer(settings, MIGRATION).keys)}


def _cookie_and_redis(settings: Settings) -> dict[str, str]:
    redis = settings.redis
    secrets = ((table.ERLANG_COOKIE, settings.cookie), (table.REDIS_URL, redis.url))
    given = {row.name: secret.value for row, secret in secrets if secret}
    if redis.password_file is not None and os.access(redis.password_file, os.R_OK):  # it may have been rotated
        return {**given, f"{table.REDIS_PASS.name}_FILE": str(redis.password_file)}
    return {**given, table.REDIS_PASS.name: redis.password.value} if redis.password else given


class Keeper:
    def __init__(
        self,
        job: Job,
        settings: Settings,
        environment: Mapping[str, str],
        python: Interpreter,
        children: Children,
        log: Journal,
    ) -> None:
        self._settings, self._environment, self._children, self._log = settings, environment, children, log
        self._job, self._python = job, python
        self._child: Child | None = None
        self._secrets: Mapping[str, str] = {}  # as the last child got them
        self._started_at = -math.inf
        self._done_as_of: float | None = None

    def follow(self, o: Observation) -> None:
        """On the main thread. Never blocks."""
        if self._child is not None and self._child.exit_status is not None:
            if self._child.exit_status == 0:
                self._done_as_of = self._started_at
            self._child = None
        wanted = self._job.is_wanted(o, self._done_as_of)
        if self._child is not None:
            if wanted is False or (self._job.follows_rotation and self._job.secrets(self._settings) != self._secrets):
                self._child.signal(SIGTERM)  # a forwarder ends its batch first
        elif wanted and o.now > self._started_at + self._job.restart_seconds:
            self._started_at = o.now
            try:
                self._child = self._start()
            except (CommandFailed, OSError) as error:
                self._log.say(f"{self._job.title} cannot be started: {error}", kind="trouble")

    def _start(self) -> Child:
        """It gets its secrets as they were read: their files may be root's alone."""
        hidden = {name for row in table.ROWS.values() if row.secret for name in row.names}
        hidden |= {name for name in (*table.ROWS, *self._environment) if name.startswith("MQ_")}
        hidden.update(default_account.VARIABLES)
        environment = {**self._environment, **dict.fromkeys(hidden, "")}  # an empty one also hides that in `.env`
        self._secrets = self._job.secrets(self._settings)
        with os.fdopen(syscalls.memfd_create("secrets"), "w+") as given:
            json.dump(self._secrets, given)
            given.seek(0)
            python = self._python
            argv, variables = [*python.argv, "-m", self._job.module], python.environment(environment)
            return self._children.spawn(argv, env=variables, stdin=given.fileno(), pass_fds=python.descriptors)
