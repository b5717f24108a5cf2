"""Starts and stops a supervisor's background processes. A `Keeper` looks after one `Job`, of which there are three:

- The *forwarder* moves messages from another broker during a migration. It runs on the lease holder.
- The *finisher* completes a queue conversion whose command has died. The lease holder starts it.
- The *heir* runs once after an update, and signs the journal of a migration that an earlier release began.

A migration's *journal* is the global parameter that describes it. The class `Journal` is unrelated: it is the log. The
jobs are separate processes so that a supervisor neither imports pika nor waits for them.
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

RESTART_SECONDS = 5.0
INHERIT_SECONDS = 30.0
JOURNAL_KEYS = "JOURNAL_KEYS"  # the name of the secret that holds the keys for a migration's journal
SIGNING_FILE = "signs-journals"  # a file beside the marker, which records that the heir is no longer needed


@dataclass(frozen=True, slots=True)
class Job:
    """A Python module to run as a background process, and when to run it.

    `is_wanted` gets the observation, and the start time of the last process that exited with 0. It returns True to
    start a process, False to end it, and None to leave things as they are.
    """

    title: str
    module: str
    is_wanted: Callable[[Observation, float | None], bool | None]
    secrets: Callable[[Settings], Mapping[str, str]]  # returns all secrets that it gets, by variable name
    follows_rotation: bool = False  # whether it is restarted when those secrets change
    restart_seconds: float = RESTART_SECONDS  # the least time between two starts


def is_wanted(o: Observation) -> bool | None:
    """Tell whether this member should run the forwarder: it holds the lease, and a migration is under way.

    A supervisor that was asked to stop runs none. Returns None if the lease or the migration is unknown, so a forwarder
    goes on while Redis is away. That is safe, because the source broker admits only one forwarder at a time.
    """
    if o.stop_asked_at is not None:
        return False
    if o.store is None or o.store.lease is None:
        return None
    if not upkeep.holds_lease(o):
        return False
    return None if o.queues is None else bool(o.queues.migration and o.queues.migration.vhosts)


def forwarder() -> Job:
    """Return the job that forwards a migration's messages from the source broker."""
    module = "rmqcluster.operate.migration.forwarder"
    return Job(
        "the forwarder of the migration",
        module,
        lambda observation, _: is_wanted(observation),
        _migration_secrets,
        follows_rotation=True,
    )


def heir(settings: Settings) -> Job:
    """Return the job that signs the journal of a migration that an earlier release began.

    The forwarder follows only a signed journal, and earlier releases signed none. So a member that was updated from one
    of them signs whatever journal it finds, once. Its old forwarder would have followed that journal anyway.
    """
    done_file = settings.paths.mnesia_base / "rmqcluster" / settings.node / SIGNING_FILE
    is_done = done_file.exists()
    # Earlier releases neither created the default account, nor could migrate with it.
    may_have_migrated = bool(_administrator(settings)) and settings.default_account is None

    def is_needed(observation: Observation, done_at: float | None) -> bool | None:
        nonlocal is_done
        if not is_done and (done_at is not None or observation.disk.kind is not DiskKind.DATA or not may_have_migrated):
            is_done = True
            with suppress(OSError):  # a full disk is reported elsewhere
                write_file(done_file, b"")
        if is_done or observation.stop_asked_at is not None:
            return False
        return True if observation.view is not None else None  # it needs a broker that answers

    module = "rmqcluster.operate.migration.heir"
    return Job(
        "the check for an earlier migration", module, is_needed, _migration_secrets, restart_seconds=INHERIT_SECONDS
    )


def finisher() -> Job:
    """Return the job that finishes an abandoned conversion.

    Once started, it goes on even if this member loses the lease. Its operation record keeps a second finisher out.
    """
    watch = ConversionWatch()

    def is_needed(observation: Observation, checked_at: float | None) -> bool | None:
        if observation.stop_asked_at is not None:
            return False
        return True if watch.may_be_abandoned(observation, checked_at) else None

    return Job("the finisher of the conversion", "rmqcluster.operate.conversion.finisher", is_needed, _cookie_and_redis)


def _administrator(settings: Settings) -> dict[str, str]:
    """Return the variables with an administrator's login, or none if no such account is configured."""
    admin = next((account for account in settings.known_accounts if account.rights is Rights.ADMINISTRATOR), None)
    return {"MQ_ADMIN_USER": admin.name, "MQ_ADMIN_PASS": admin.password.value} if admin else {}


def _migration_secrets(settings: Settings) -> dict[str, str]:
    """Return the secrets of the forwarder and the heir: an administrator's login, and the journal's signing keys."""
    return {**_administrator(settings), JOURNAL_KEYS: " ".join(key.value for key in signer(settings, MIGRATION).keys)}


def _cookie_and_redis(settings: Settings) -> dict[str, str]:
    """Return the secrets of the finisher: the Erlang cookie, and the login for Redis."""
    redis = settings.redis
    secrets = ((table.ERLANG_COOKIE, settings.cookie), (table.REDIS_URL, redis.url))
    variables = {row.name: secret.value for row, secret in secrets if secret}
    # Prefer the file, because the password may have been rotated since it was read.
    if redis.password_file is not None and os.access(redis.password_file, os.R_OK):
        return {**variables, f"{table.REDIS_PASS.name}_FILE": str(redis.password_file)}
    return {**variables, table.REDIS_PASS.name: redis.password.value} if redis.password else variables


class Keeper:
    """Keeps one job's process running for as long as the job wants it."""

    def __init__(
        self,
        job: Job,
        settings: Settings,
        environment: Mapping[str, str],
        python: Interpreter,
        children: Children,
        log: Journal,
    ) -> None:
        self._settings = settings
        self._environment = environment
        self._children = children
        self._log = log
        self._job = job
        self._python = python
        self._child: Child | None = None
        self._secrets: Mapping[str, str] = {}  # the secrets that the last process was given
        self._started_at = -math.inf
        self._done_as_of: float | None = None  # the start time of the last process that exited with 0

    def follow(self, o: Observation) -> None:
        """Start or stop the process as the observation `o` requires. The loop calls this, and it never blocks."""
        if self._child is not None and self._child.exit_status is not None:
            if self._child.exit_status == 0:
                self._done_as_of = self._started_at
            self._child = None
        wanted = self._job.is_wanted(o, self._done_as_of)
        if self._child is not None:
            if wanted is False or (self._job.follows_rotation and self._job.secrets(self._settings) != self._secrets):
                self._child.signal(SIGTERM)  # a forwarder finishes its current batch first
        elif wanted and o.now > self._started_at + self._job.restart_seconds:
            self._started_at = o.now
            try:
                self._child = self._start()
            except (CommandFailed, OSError) as error:
                self._log.say(f"{self._job.title} cannot be started: {error}", kind="trouble")

    def _start(self) -> Child:
        """Start the process with all secret variables blanked, and pass its own secrets as JSON on stdin.

        It cannot read them from their files itself, because those may be readable only by root.
        """
        hidden_names = {name for row in table.ROWS.values() if row.secret for name in row.names}
        hidden_names |= {name for name in (*table.ROWS, *self._environment) if name.startswith("MQ_")}
        hidden_names.update(default_account.VARIABLES)
        # Blank them instead of removing them, because an empty variable also overrides the one in `.env`.
        environment = {**self._environment, **dict.fromkeys(hidden_names, "")}
        self._secrets = self._job.secrets(self._settings)
        with os.fdopen(syscalls.memfd_create("secrets"), "w+") as secrets_file:
            json.dump(self._secrets, secrets_file)
            secrets_file.seek(0)
            python = self._python
            argv = [*python.argv, "-m", self._job.module]
            variables = python.environment(environment)
            return self._children.spawn(argv, env=variables, stdin=secrets_file.fileno(), pass_fds=python.descriptors)
