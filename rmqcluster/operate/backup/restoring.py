"""Restores a backup: plan, then the brokers, then the database.

What is left to do follows from comparing again, so a restore that was killed is simply run again.
"""

from collections.abc import Callable
from dataclasses import asdict, dataclass
from datetime import UTC
from pathlib import Path

from rmqcluster.broker.definitions import check_plugins
from rmqcluster.errors import BrokerUnavailable, CommandFailed, OperationRefused
from rmqcluster.operate.backup.archive import Archive, Dumped
from rmqcluster.operate.backup.contents import BACKUP_PARAMETER, Inventory, Row
from rmqcluster.operate.backup.database import DatabaseFacts, TaskDatabase
from rmqcluster.operate.backup.differences import Deviation, Effect, NewReplica, deviations, missing_replicas
from rmqcluster.operate.backup.site import BackupSite
from rmqcluster.operate.backup.taking import record
from rmqcluster.retry import Retry
from rmqcluster.tasks.schema import revisions

DEFINITIONS, TASKS = "definitions", "tasks"
SETTLE_SECONDS, POLL_SECONDS = 60.0, 1.0
AGAIN = "What was restored stays; to continue, run the same command again"
WRITTEN = (Effect.ADD, Effect.OVERWRITE)


@dataclass(frozen=True, slots=True)
class RestorePlan:
    """`database` and `found` are None if the task database is not restored."""

    only: str | None
    deviations: list[Deviation]
    replicas: list[NewReplica]  # of queues that exist already
    database: TaskDatabase | None
    found: DatabaseFacts | None

    @property
    def overwrites(self) -> bool:
        has_data = self.found is not None and not self.found.is_empty
        return has_data or any(one.effect is Effect.OVERWRITE for one in self.deviations)


def plan(site: BackupSite, file: Path, backup: Archive, only: str | None) -> RestorePlan:
    """Changes nothing. Raises for all that can be known to fail."""
    found: list[Deviation] = []
    replicas: list[NewReplica] = []
    dumped = backup.manifest.database
    if only == TASKS and dumped is None:
        raise _refusal(f"{file} has no task database")
    if only != TASKS:
        running = site.contents()
        found, replicas = deviations(backup.contents, running), missing_replicas(backup.contents, running)
        _check_members(running, _document(found), grows=bool(replicas))
        if _document(found) and (plugins := site.ask("plugins", None)) is not None:
            check_plugins(file, _document(found), plugins)
    if only == DEFINITIONS or dumped is None:
        return RestorePlan(only, found, replicas, None, None)
    database = site.database()
    if isinstance(database, str):
        raise _refusal(f"{file} has a task database, but {database}. For the brokers alone, add: --only definitions")
    facts = database.facts()
    _check_database(file, dumped, facts)
    return RestorePlan(only, found, replicas, database, facts)


def carry_out(site: BackupSite, backup: Archive, agreed: RestorePlan, say: Callable[[str], None]) -> list[NewReplica]:
    """Returns the replicas that only RabbitMQ's own tools can add."""
    left: list[NewReplica] = []
    manifest = backup.manifest
    try:
        if agreed.only != TASKS:
            left = _restore_brokers(site, backup.contents, agreed, say)
        if agreed.database and agreed.found and manifest.database:
            say("restoring the task database")
            taken = f"{manifest.at.astimezone(UTC):%Y-%m-%d %H:%M:%SZ}"
            has_tasks, overwrite = bool(manifest.database.schema), not agreed.found.is_empty
            agreed.database.load(backup.dump(), has_tasks=has_tasks, taken=taken, overwrite=overwrite)
        if agreed.only is None:
            _continue_backups(site, backup)
    except (BrokerUnavailable, CommandFailed) as error:
        raise type(error)(f"{error}. {AGAIN}") from error
    return left


def _restore_brokers(
    site: BackupSite, saved: Inventory, agreed: RestorePlan, say: Callable[[str], None]
) -> list[NewReplica]:
    if document := _document(agreed.deviations):
        say("restoring the definitions")
        site.ask("declare", document)
    running: Inventory

    def absent() -> list[Deviation]:
        nonlocal running
        running = site.contents()
        return [one for one in deviations(saved, running) if one.effect is Effect.ADD and not _is_fleeting(one)]

    # RabbitMQ may go on with an import after its answer, and passes over some rows in silence.
    if left := Retry(SETTLE_SECONDS, POLL_SECONDS).until_gone(absent):
        raise CommandFailed(
            f"RabbitMQ has not created {len(left)} definitions, first of {left[0].section} {left[0].label!r}"
        )
    wanted = missing_replicas(saved, running)
    if of_quorum := [asdict(one) for one in wanted if one.kind == "quorum"]:
        say(f"adding {len(of_quorum)} replicas")
        site.ask("grow", of_quorum)
    return [one for one in wanted if one.kind != "quorum"]


def _is_fleeting(one: Deviation) -> bool:
    """It may be gone again when it is looked for: a queue that expires, its bindings, a shovel that has finished."""
    arguments = one.row.get("arguments") or {}
    return one.section in ("bindings", "parameters") or bool(one.row.get("auto_delete")) or "x-expires" in arguments


def _continue_backups(site: BackupSite, backup: Archive) -> None:
    """This cluster may replace that file from now on, and its newest backup is at least that one."""
    last = site.contents().parameter(BACKUP_PARAMETER).get("at")
    at = max(int(backup.manifest.at.timestamp()), last if isinstance(last, int) else 0)
    record(site, {"at": at, "continues": backup.manifest.cluster_id})


def _document(found: list[Deviation]) -> dict[str, list[Row]]:
    document: dict[str, list[Row]] = {}
    for one in found:
        if one.effect in WRITTEN:
            document.setdefault(one.section, []).append(one.row)
    return document


def _check_members(running: Inventory, document: dict[str, list[Row]], *, grows: bool) -> None:
    down = sorted(node for node, runs in running.nodes.items() if not runs)
    if down and (grows or "queues" in document or "vhosts" in document):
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
