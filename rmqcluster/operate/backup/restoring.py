"""Restores a backup: plan, then the definitions, the database, and the replicas.

What is left to do follows from comparing again, so a restore that was killed is simply run again.
"""

import re
from collections.abc import Callable, Sequence
from dataclasses import asdict, dataclass, field, replace
from datetime import UTC
from functools import partial
from pathlib import Path

from rmqcluster.base.retry import Retry
from rmqcluster.base.text import printable
from rmqcluster.broker.argument_types import EXACT
from rmqcluster.broker.definitions.reading import identity
from rmqcluster.cluster.core.queues.helpers import JOURNAL
from rmqcluster.errors import BrokerUnavailable, CommandFailed, ConfigurationError, OperationRefused, RmqclusterError
from rmqcluster.operate.backup import consequences, differences, directory
from rmqcluster.operate.backup.archive import Archive, Dumped
from rmqcluster.operate.backup.brokers import EXACT_ROWS, EXCHANGE_TYPES
from rmqcluster.operate.backup.consequences import Consequence
from rmqcluster.operate.backup.contents import BACKUP_PARAMETER, Inventory, Row
from rmqcluster.operate.backup.database import DatabaseFacts, TaskDatabase
from rmqcluster.operate.backup.differences import WRITTEN, Deviation, Effect, NewReplica, deviations, missing_replicas
from rmqcluster.operate.backup.references import Reference, defined, needed
from rmqcluster.operate.backup.site import BackupSite
from rmqcluster.operate.backup.taking import conversion_obstacle, record
from rmqcluster.tasks.storage.schema import revisions

DEFINITIONS, TASKS = "definitions", "tasks"
SETTLE_SECONDS, POLL_SECONDS = 60.0, 1.0
AGAIN = "What was restored stays; to continue, run the same command again"
WITHOUT_TASKS = " with --only definitions, as the tasks are restored"
SKIP = "To go on without what is refused, add: --skip-refused"
_ADDRESS = re.compile(r"://\S*")  # RabbitMQ quotes the URI of a shovel that it refuses, password included


@dataclass(frozen=True, slots=True)
class RestorePlan:
    """`database` and `found` are None if the task database is not restored."""

    only: str | None
    deviations: list[Deviation]
    replicas: list[NewReplica]  # of queues that exist already
    database: TaskDatabase | None
    found: DatabaseFacts | None
    skip_refused: bool = False
    consequences: Sequence[Consequence] = ()

    @property
    def refused(self) -> list[Deviation]:
        return [one for one in self.deviations if one.is_refused]

    @property
    def skipped(self) -> list[Deviation]:
        return [one for one in self.deviations if one.effect is Effect.SKIP]

    @property
    def is_blocked(self) -> bool:
        """Only the operator can tell whether the definitions are of use without those that are refused."""
        return bool(self.refused) and not self.skip_refused

    @property
    def changes_brokers(self) -> bool:
        return self.only != TASKS and not self.is_blocked

    @property
    def overwrites(self) -> bool:
        has_data = self.found is not None and not self.found.is_empty
        return has_data or (self.changes_brokers and any(one.effect is Effect.OVERWRITE for one in self.deviations))

    @property
    def may_harm(self) -> bool:
        return self.changes_brokers and any(consequence.asks for consequence in self.consequences)


@dataclass(slots=True)
class Restored:
    has_tasks: bool = False
    refused: list[Deviation] = field(default_factory=list)  # beyond those of the plan
    replicas: list[NewReplica] = field(default_factory=list)  # that only RabbitMQ's own tools can add

    @property
    def again(self) -> str:
        """A second load of the database would drop new tasks, and run the unfinished ones once more."""
        return AGAIN + (WITHOUT_TASKS if self.has_tasks else "")


def newest_in(site: BackupSite, path: Path, only: str | None) -> Path:
    """The generation of that directory to restore. Raises OperationRefused if the choice is not clear."""
    return directory.newest(
        directory.read(path),
        lambda: site.contents().cluster_id,
        of_definitions=only != TASKS,
        of_tasks=only != DEFINITIONS,
    )


def plan(site: BackupSite, file: Path, backup: Archive, only: str | None, *, skip_refused: bool = False) -> RestorePlan:
    """Changes nothing. Raises for all that can be known to fail, except for refused definitions."""
    found: list[Deviation] = []
    replicas: list[NewReplica] = []
    follows: list[Consequence] = []
    dumped = backup.manifest.database
    if only == TASKS and dumped is None:
        raise _refusal(f"{file} has no task database")
    if only != TASKS:
        running = site.contents(EXACT_ROWS, EXCHANGE_TYPES)
        found, follows = _of_brokers(site, backup.contents, running)
        replicas = missing_replicas(backup.contents, running)
        _check_members(running, {one.section for one in found if one.effect in WRITTEN}, grows=bool(replicas))
    if only == DEFINITIONS or dumped is None:
        return RestorePlan(only, found, replicas, None, None, skip_refused, follows)
    database = site.database()
    if isinstance(database, str):
        besides = next((f" (some are refused: {printable(one.reason)})" for one in found if one.is_refused), "")
        raise _refusal(
            f"{file} has a task database, but {database}. For the brokers alone, add: --only definitions{besides}"
        )
    facts = database.facts()
    _check_database(file, dumped, facts)
    return RestorePlan(only, found, replicas, database, facts, skip_refused, follows)


def _of_brokers(site: BackupSite, saved: Inventory, running: Inventory) -> tuple[list[Deviation], list[Consequence]]:
    if running.parameter(JOURNAL):  # a queue may be absent for a moment, and only the conversion may declare it
        raise _refusal(conversion_obstacle())
    planned = deviations(saved, running, site.ask("plugins", None))
    vhosts = {limit.vhost for limit in consequences.new_limits(running, planned)}
    queues = [(vhost, name) for vhost, name in running.queues if vhost in vhosts]
    backlogs = site.backlogs(queues) if queues and running.is_exact else {}
    planned = consequences.without_losses(running, planned, backlogs)
    follows = consequences.of_restore(saved, running, planned, backlogs)
    if not running.is_exact:  # the management API has to do
        planned = [
            replace(deviation, row={name: value for name, value in deviation.row.items() if name != EXACT})
            for deviation in planned
        ]
    return planned, follows


def carry_out(site: BackupSite, backup: Archive, agreed: RestorePlan, say: Callable[[str], None]) -> Restored:
    """Whatever RabbitMQ refuses, the tasks are restored. `unfinished` judges the result."""
    done, manifest = Restored(), backup.manifest
    try:
        if agreed.changes_brokers:
            done.refused = _restore_definitions(site, backup.contents, agreed, say)
        if agreed.database and agreed.found and manifest.database:
            say("restoring the task database")
            taken = f"{manifest.at.astimezone(UTC):%Y-%m-%d %H:%M:%SZ}"
            has_tasks, overwrite = bool(manifest.database.schema), not agreed.found.is_empty
            agreed.database.load(backup.dump(), has_tasks=has_tasks, taken=taken, overwrite=overwrite)
            done.has_tasks = True
        if agreed.only is None and done.has_tasks:
            record(site, {**site.contents().parameter(BACKUP_PARAMETER), "tasks_of": int(manifest.at.timestamp())})
        if agreed.changes_brokers:
            done.replicas = _add_replicas(site, backup.contents, say)
            if unfinished(agreed, done) is None:
                _continue_backups(site, backup, agreed.only)
    except (BrokerUnavailable, CommandFailed) as error:
        raise type(error)(f"{error}. {done.again}") from error
    return done


def unfinished(agreed: RestorePlan, done: Restored) -> RmqclusterError | None:
    """The error that a restore ends with if definitions were refused, and the operator has not accepted that."""
    if agreed.is_blocked:
        kind = ConfigurationError if any(one.plugin for one in agreed.refused) else OperationRefused
        count = f"this cluster refuses {len(agreed.refused)} of the definitions"
        if done.has_tasks:
            return kind(f"no definition was restored: {count}. {done.again}. {SKIP}")
        return kind(f"refused, nothing was changed: {count}. {SKIP}")
    if done.refused and not agreed.skip_refused:
        return CommandFailed(f"RabbitMQ refused {len(done.refused)} of the definitions. {done.again}. {SKIP}")
    return None


def _restore_definitions(
    site: BackupSite, saved: Inventory, agreed: RestorePlan, say: Callable[[str], None]
) -> list[Deviation]:
    """Returns those that RabbitMQ has refused."""
    rows = [one for one in agreed.deviations if one.effect in WRITTEN]
    if not rows:
        return []
    say("restoring the definitions")
    refused = import_rows(rows, partial(site.ask, "declare"))
    awaited = {_key(one) for one in rows} - {_key(one) for one in refused}

    def absent() -> list[Deviation]:
        running = site.contents()
        missing = (one for one in deviations(saved, running) if one.effect is Effect.ADD and _key(one) in awaited)
        return [one for one in missing if not _may_be_unseen(one, running)]

    # RabbitMQ may go on with an import after its answer, and passes over some rows in silence.
    reason = "RabbitMQ took the import, but has not created it; see its log"
    left = Retry(SETTLE_SECONDS, POLL_SECONDS).until_gone(absent)
    return [*refused, *(replace(one, effect=Effect.REFUSE, reason=reason) for one in left)]


def _key(deviation: Deviation) -> tuple[str, str]:
    return deviation.section, identity(deviation.section, deviation.row)


def _may_be_unseen(one: Deviation, running: Inventory) -> bool:
    """A queue may have expired and a shovel finished; containers of an earlier release may hide an exchange."""
    if one.section in ("bindings", "parameters") or (one.row.get("internal") and running.omits_internal_exchanges):
        return True
    return bool(one.row.get("auto_delete")) or "x-expires" in (one.row.get("arguments") or {})


def _add_replicas(site: BackupSite, saved: Inventory, say: Callable[[str], None]) -> list[NewReplica]:
    wanted = missing_replicas(saved, site.contents())
    if of_quorum := [asdict(one) for one in wanted if one.kind == "quorum"]:
        say(f"adding {len(of_quorum)} replicas")
        site.ask("grow", of_quorum)
    return [one for one in wanted if one.kind != "quorum"]


def _continue_backups(site: BackupSite, backup: Archive, only: str | None) -> None:
    """Once all of that file is restored, this cluster may replace it, and its newest backup is at least that one."""
    manifest, noted = backup.manifest, site.contents().parameter(BACKUP_PARAMETER)
    if only is None or manifest.database is None or noted.get("tasks_of") == int(manifest.at.timestamp()):
        last = noted.get("at")
        at = max(int(manifest.at.timestamp()), last if isinstance(last, int) else 0)
        record(site, {"at": at, "continues": manifest.cluster_id})


def _check_members(running: Inventory, sections: set[str], *, grows: bool) -> None:
    down = sorted(node for node, runs in running.nodes.items() if not runs)
    if down and (grows or "queues" in sections or "vhosts" in sections):
        raise _refusal(f"queues get their replicas only while all members run. Start {', '.join(down)}")


def _check_database(file: Path, dumped: Dumped, facts: DatabaseFacts) -> None:
    if dumped.schema and dumped.schema not in revisions():
        raise _refusal(f"the tasks in {file} have schema {dumped.schema}, of a newer rmqcluster. Update this one")
    if dumped.postgres > facts.postgres:
        raise _refusal(
            f"the tasks in {file} are from PostgreSQL {dumped.postgres}, and this is {facts.postgres}. Use "
            f"{dumped.postgres} or newer"
        )


def _refusal(words: str) -> OperationRefused:
    return OperationRefused(f"refused, nothing was changed: {words}")


def import_rows(rows: Sequence[Deviation], declare: Callable[[dict[str, list[Row]]], object]) -> list[Deviation]:
    """Returns those that were refused, each with its reason. Passes on every error of `declare` but CommandFailed.

    `declare` raises CommandFailed only for HTTP 400; any other failure says nothing about a row.
    RabbitMQ ends an import at the first row that it refuses, so a refused part is tried again in halves.
    """
    refused: list[Deviation] = []
    absent: set[Reference | None] = set()

    def refuse(deviation: Deviation, reason: str) -> None:
        refused.append(replace(deviation, effect=Effect.REFUSE, reason=reason))
        if deviation.effect is Effect.ADD:
            absent.add(defined(deviation.section, deviation.row))

    def attempt(part: Sequence[Deviation]) -> None:
        possible = []
        for deviation in part:
            if lacking := next((x for x in needed(deviation.section, deviation.row) if x in absent), None):
                refuse(deviation, differences.needs_refused(lacking))
            else:
                possible.append(deviation)
        try:
            if possible:
                declare(_document(possible))
        except CommandFailed as error:
            if len(possible) == 1:
                refuse(possible[0], _ADDRESS.sub("://…", str(error)))
            else:
                attempt(possible[: len(possible) // 2])
                attempt(possible[len(possible) // 2 :])

    attempt(rows)
    return refused


def _document(rows: Sequence[Deviation]) -> dict[str, list[Row]]:
    document: dict[str, list[Row]] = {}
    for deviation in rows:
        document.setdefault(deviation.section, []).append(deviation.row)
    return document
