"""Plans and carries out a restore: the definitions, the task database, the queues' replicas, and the messages.

Shovels and federation links start last. Otherwise they would overtake the restored messages, or pass on a stream's
entries a second time.

What is left to do in the brokers follows from comparing backup and cluster again, so a restore that was killed is
simply run again. The task database is not compared: each run that includes it loads it again, unless it continues
with the messages. Throughout, `only` is the value of `--only`: DEFINITIONS, TASKS, MESSAGES, or None for all.
"""

import re
from collections.abc import Callable, Mapping, Sequence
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
from rmqcluster.operate.backup import consequences, differences, message_restoring, restore_mark
from rmqcluster.operate.backup.archive import Dumped
from rmqcluster.operate.backup.backup import Backup
from rmqcluster.operate.backup.brokers import EXACT_ROWS, EXCHANGE_TYPES
from rmqcluster.operate.backup.consequences import Consequence
from rmqcluster.operate.backup.contents import BACKUP_PARAMETER, Inventory, QueueName, Row
from rmqcluster.operate.backup.database import DatabaseFacts, TaskDatabase
from rmqcluster.operate.backup.differences import WRITTEN, Deviation, Effect, NewReplica, deviations, missing_replicas
from rmqcluster.operate.backup.message_restoring import MessagePlan, RestoreOptions, ShiftedStream
from rmqcluster.operate.backup.references import Reference, defined, needed
from rmqcluster.operate.backup.site import BackupSite
from rmqcluster.operate.backup.taking import conversion_obstacle, record
from rmqcluster.tasks.storage.schema import revisions

DEFINITIONS = "definitions"
TASKS = "tasks"
MESSAGES = "messages"
SETTLE_SECONDS = 60.0  # how long imported rows may take to appear
POLL_SECONDS = 1.0
NAMED_MAX = 6  # the most queues that an error names
AGAIN = "What was restored stays; to continue, run the same command again"
WITHOUT_TASKS = " with --only definitions, as the tasks are restored"
WITHOUT_THEM = "To go on without them, restore with --only definitions, and then with only --abandon"
SKIP = "To go on without what is refused, add: --skip-refused"
# Addresses are removed from errors, because RabbitMQ quotes a refused shovel's URI with its password.
_ADDRESS = re.compile(r"://\S*")


@dataclass(frozen=True, slots=True)
class RestorePlan:
    """What a restore will do.

    `found` describes the task database as it is now. It is None, as is `database`, if the task database is not
    restored.
    """

    only: str | None
    deviations: list[Deviation]
    replicas: list[NewReplica]  # for queues that already exist
    database: TaskDatabase | None
    found: DatabaseFacts | None
    skip_refused: bool = False
    consequences: Sequence[Consequence] = ()
    messages: MessagePlan | None = None  # None if none are restored
    movers: Sequence[Deviation] = ()  # those of `deviations` that are written only after the messages
    options: RestoreOptions = RestoreOptions()  # noqa: RUF009 - it is frozen

    @property
    def has_definitions(self) -> bool:
        return self.only in (None, DEFINITIONS)

    @property
    def is_whole(self) -> bool:
        """Whether the operator has asked for all of the backup."""
        return self.only is None and self.options.choice.is_everything

    @property
    def refused(self) -> list[Deviation]:
        return [deviation for deviation in self.deviations if deviation.is_refused]

    @property
    def skipped(self) -> list[Deviation]:
        return [deviation for deviation in self.deviations if deviation.effect is Effect.SKIP]

    @property
    def is_blocked(self) -> bool:
        """Whether no definition may be restored, because some are refused and the operator has not accepted that.

        Only the operator can tell whether the other definitions are of any use without the refused ones.
        """
        return bool(self.refused) and not self.skip_refused

    @property
    def changes_brokers(self) -> bool:
        return self.has_definitions and not self.is_blocked

    @property
    def overwrites(self) -> bool:
        """Whether the restore replaces existing definitions, or a task database that is not empty."""
        has_data = self.found is not None and not self.found.is_empty
        return has_data or (
            self.changes_brokers and any(deviation.effect is Effect.OVERWRITE for deviation in self.deviations)
        )

    @property
    def may_harm(self) -> bool:
        """Whether the restore has a side effect that may harm running applications."""
        may_drop = self.messages is not None and any(target.may_drop for target in self.messages.targets)
        return may_drop or (self.changes_brokers and any(consequence.asks for consequence in self.consequences))


@dataclass(slots=True)
class Restored:
    """What a restore has done so far, and what it could not do."""

    has_tasks: bool = False  # the task database has been loaded
    refused: list[Deviation] = field(default_factory=list)  # by RabbitMQ, in addition to those in the plan
    replicas: list[NewReplica] = field(default_factory=list)  # not added, since only RabbitMQ's own tools can
    messages: int = 0
    failed_queues: Mapping[QueueName, str] = field(default_factory=dict)  # why each lacks some of its messages
    shifted_streams: Sequence[ShiftedStream] = ()
    has_messages: bool = False  # It includes messages.

    @property
    def again(self) -> str:
        """The advice on how to continue this restore.

        Once the database is loaded, the advice leaves it out: loading it again would drop new tasks, and run the
        unfinished ones once more. A restore with messages leaves it out by itself.
        """
        return AGAIN + (WITHOUT_TASKS if self.has_tasks and not self.has_messages else "")


def plan(
    site: BackupSite,
    file: Path | str,
    backup: Backup,
    only: str | None,
    *,
    skip_refused: bool = False,
    options: RestoreOptions | None = None,
) -> RestorePlan:
    """Plan the restore of `backup`, which was read from `file`. This changes nothing.

    Raises an error for any failure that can be foreseen, except for what the plan itself shows: refused definitions,
    and queues that have messages (see `check_unoccupied`).
    """
    options = options or RestoreOptions()
    differing: list[Deviation] = []
    movers: list[Deviation] = []
    replicas: list[NewReplica] = []
    side_effects: list[Consequence] = []
    dumped = backup.manifest.database
    if only == TASKS and dumped is None:
        raise _refusal(f"{file} has no task database")
    messages = None
    if only == MESSAGES:
        if backup.saved_queues is None:
            raise _refusal(f"{file} has no messages. A backup gets them with --messages")
        messages = _of_messages(site, backup, site.contents(), options, None)
    elif only != TASKS:
        running = site.contents(EXACT_ROWS, EXCHANGE_TYPES)
        differing, side_effects = _of_brokers(site, backup.contents, running, options)
        replicas = missing_replicas(backup.contents, running)
        _check_members(
            running, {deviation.section for deviation in differing if deviation.effect in WRITTEN}, grows=bool(replicas)
        )
        if only is None and any(queue.messages for queue in backup.saved_queues or ()):
            coming = _queues_in([deviation for deviation in differing if deviation.effect in WRITTEN])
            messages = _of_messages(site, backup, running, options, coming)
            movers = differences.movers(differing, running)
            if restore_mark.is_unfinished(running) and _has_tasks_of(running, backup):
                dumped = None  # Loading them again would drop the tasks that were submitted since.
    planned = RestorePlan(only, differing, replicas, None, None, skip_refused, side_effects, messages, movers, options)
    if only in (DEFINITIONS, MESSAGES) or dumped is None:
        return planned
    database = site.database()
    if isinstance(database, str):
        refusal_note = next(
            (f" (some are refused: {printable(deviation.reason)})" for deviation in differing if deviation.is_refused),
            "",
        )
        raise _refusal(
            f"{file} has a task database, but {database}. For the brokers alone, add: --only definitions{refusal_note}"
        )
    facts = database.facts()
    _check_database(file, dumped, facts)
    return replace(planned, database=database, found=facts)


def check_unoccupied(planned: RestorePlan) -> None:
    """Raise OperationRefused if the plan would add to the messages of a queue without being asked to."""
    if planned.messages:
        message_restoring.check_unoccupied(planned.messages, restores_definitions=planned.has_definitions)


def _of_messages(
    site: BackupSite, backup: Backup, running: Inventory, options: RestoreOptions, coming: set[QueueName] | None
) -> MessagePlan:
    """Plan the restore of the messages. See `message_restoring.plan`."""
    if running.parameter(JOURNAL):
        raise _refusal(conversion_obstacle())
    try:
        survey = site.survey(running.version)
    except (ConfigurationError, OperationRefused) as error:
        error.args = (f"{error}. To restore no messages, add: --only definitions",)
        raise
    return message_restoring.plan(backup, running, survey, options, coming)


def _queues_in(rows: Sequence[Deviation]) -> set[QueueName]:
    return {(deviation.row["vhost"], deviation.row["name"]) for deviation in rows if deviation.section == "queues"}


def _has_tasks_of(running: Inventory, backup: Backup) -> bool:
    """Tell whether an unfinished restore has loaded this backup's tasks."""
    return running.parameter(BACKUP_PARAMETER).get("tasks_of") == int(backup.manifest.at.timestamp())


def _of_brokers(
    site: BackupSite, saved: Inventory, running: Inventory, options: RestoreOptions
) -> tuple[list[Deviation], list[Consequence]]:
    """Return the definitions that differ from the backup, and the side effects of restoring them."""
    # During a conversion a queue may be absent for a moment, and only the conversion may declare it.
    if running.parameter(JOURNAL):
        raise _refusal(conversion_obstacle())
    planned = deviations(saved, running, site.ask("plugins", None))
    if options.is_rehearsal:
        planned = differences.without_movers(planned, running)
    limited_vhosts = {limit.vhost for limit in consequences.new_limits(running, planned)}
    queues = [(vhost, name) for vhost, name in running.queues if vhost in limited_vhosts]
    backlogs = site.backlogs(queues) if queues and running.is_exact else {}
    planned = consequences.without_losses(running, planned, backlogs)
    side_effects = consequences.of_restore(saved, running, planned, backlogs)
    if not running.is_exact:  # Only the management API can be used, so the rows lose their typed arguments.
        planned = [
            replace(deviation, row={name: value for name, value in deviation.row.items() if name != EXACT})
            for deviation in planned
        ]
    return planned, side_effects


def carry_out(site: BackupSite, backup: Backup, agreed: RestorePlan, say: Callable[[str], None]) -> Restored:
    """Carry out the plan that the operator has agreed to, and return what was done.

    The tasks are restored even if RabbitMQ refuses definitions. `unfinished` tells whether the result is a failure.
    """
    restored = Restored(has_messages=agreed.messages is not None)
    try:
        if agreed.is_whole and (agreed.changes_brokers or agreed.database):
            restore_mark.put(site, backup.manifest.cluster_id, int(backup.manifest.at.timestamp()))
        if agreed.messages and not agreed.is_blocked:
            message_restoring.hold_queues(site, agreed.messages)
        if agreed.changes_brokers and (rows := _before_messages(agreed)):
            say("restoring the definitions")
            restored.refused = _restore_definitions(site, backup.contents, rows)
        _restore_tasks(site, backup, agreed, restored, say)
        if agreed.changes_brokers:
            restored.replicas = _add_replicas(site, backup.contents, say)
        if agreed.messages and unfinished(agreed, restored) is None:
            written = message_restoring.carry_out(site, backup, agreed.messages, _queues_in(restored.refused), say)
            restored.messages = written.messages
            restored.failed_queues = written.problems
            restored.shifted_streams = written.shifted
        if agreed.movers and unfinished(agreed, restored) is None:
            say("starting the shovels and federation links")
            restored.refused += _restore_definitions(site, backup.contents, agreed.movers)
        if unfinished(agreed, restored) is None:
            _end(site, backup, agreed)
    except (BrokerUnavailable, CommandFailed) as error:
        raise type(error)(f"{error}. {restored.again}") from error
    return restored


def _before_messages(agreed: RestorePlan) -> list[Deviation]:
    """Return the rows to write, except for the movers."""
    later = set(map(_key, agreed.movers))
    return [row for row in agreed.deviations if row.effect in WRITTEN and _key(row) not in later]


def _restore_tasks(
    site: BackupSite, backup: Backup, agreed: RestorePlan, restored: Restored, say: Callable[[str], None]
) -> None:
    """Load the task database, if the plan includes it."""
    manifest = backup.manifest
    if not (agreed.database and agreed.found and manifest.database):
        return
    say("restoring the task database")
    taken_at = f"{manifest.at.astimezone(UTC):%Y-%m-%d %H:%M:%SZ}"
    has_tasks = bool(manifest.database.schema)
    agreed.database.load(backup.dump(), has_tasks=has_tasks, taken=taken_at, overwrite=not agreed.found.is_empty)
    restored.has_tasks = True
    if agreed.only is None:
        # Note whose tasks these are, so that a later run can complete this restore without loading them again.
        record(site, {**site.contents().parameter(BACKUP_PARAMETER), "tasks_of": int(manifest.at.timestamp())})


def _end(site: BackupSite, backup: Backup, agreed: RestorePlan) -> None:
    """End a restore that has done all that it was to do. The positions go last, so that no step repeats a message."""
    if _leaves_nothing(backup, agreed) and not agreed.options.is_rehearsal:
        _continue_backups(site, backup, agreed.only)
    if agreed.messages:
        message_restoring.forget_positions(site, agreed.messages)


def _leaves_nothing(backup: Backup, agreed: RestorePlan) -> bool:
    """Tell whether this restore leaves nothing of the backup to be restored into the brokers."""
    if any(queue.messages for queue in backup.saved_queues or ()):
        return agreed.messages is not None and agreed.options.choice.is_everything
    return agreed.changes_brokers and agreed.options.choice.is_everything


def unfinished(agreed: RestorePlan, done: Restored) -> RmqclusterError | None:
    """Return the error with which the restore ends if it is unfinished, and otherwise None.

    It is unfinished if a queue lacks messages, or if definitions were refused without the operator's consent.
    """
    if agreed.is_blocked:
        error_type = ConfigurationError if any(deviation.plugin for deviation in agreed.refused) else OperationRefused
        summary = f"this cluster refuses {len(agreed.refused)} of the definitions"
        if done.has_tasks:
            return error_type(f"no definition was restored: {summary}. {done.again}. {SKIP}")
        return error_type(f"refused, nothing was changed: {summary}. {SKIP}")
    if done.failed_queues:
        return CommandFailed(_failure_text(agreed, done))
    if done.refused and not agreed.skip_refused:
        return CommandFailed(f"RabbitMQ refused {len(done.refused)} of the definitions. {done.again}. {SKIP}")
    return None


def _failure_text(agreed: RestorePlan, done: Restored) -> str:
    failures = [f"{printable(' '.join(key), 120)} ({problem})" for key, problem in done.failed_queues.items()]
    more = f" and {len(failures) - NAMED_MAX:,} more queues" if len(failures) > NAMED_MAX else ""
    waiting = ". Shovels and federation links are not started yet" if agreed.movers else ""
    return (
        f"{done.messages:,} messages were restored, but not all of those of {', '.join(failures[:NAMED_MAX])}{more}"
        f"{waiting}. {done.again}{f'. {WITHOUT_THEM}' if agreed.is_whole else ''}"
    )


def _restore_definitions(site: BackupSite, saved: Inventory, to_write: Sequence[Deviation]) -> list[Deviation]:
    """Import these rows, and return those that RabbitMQ has refused or ignored.

    It waits for the added rows to appear, except for those that `_may_be_unseen`. Overwritten rows are not checked.
    """
    refused = import_rows(to_write, partial(site.ask, "declare"))
    awaited_keys = {_key(deviation) for deviation in to_write} - {_key(deviation) for deviation in refused}

    def absent() -> list[Deviation]:
        running = site.contents()
        missing = (
            deviation
            for deviation in deviations(saved, running)
            if deviation.effect is Effect.ADD and _key(deviation) in awaited_keys
        )
        return [deviation for deviation in missing if not _may_be_unseen(deviation)]

    # RabbitMQ may continue an import after it has answered, and it silently skips some rows.
    reason = "RabbitMQ took the import, but has not created it; see its log"
    never_created = Retry(SETTLE_SECONDS, POLL_SECONDS).until_gone(absent)
    return [*refused, *(replace(deviation, effect=Effect.REFUSE, reason=reason) for deviation in never_created)]


def _key(deviation: Deviation) -> tuple[str, str]:
    return deviation.section, identity(deviation.section, deviation.row)


def _may_be_unseen(deviation: Deviation) -> bool:
    """Tell whether this row may be missing from the cluster's definitions although its import has succeeded.

    A queue or exchange may have expired or deleted itself, with its bindings, and a shovel may have finished. So this
    is true of all bindings and parameters.
    """
    if deviation.section in ("bindings", "parameters"):
        return True
    return bool(deviation.row.get("auto_delete")) or "x-expires" in (deviation.row.get("arguments") or {})


def _add_replicas(site: BackupSite, saved: Inventory, say: Callable[[str], None]) -> list[NewReplica]:
    """Add the missing replicas of quorum queues. Return those of other queues, which the operator has to add."""
    missing = missing_replicas(saved, site.contents())
    if quorum_replicas := [asdict(replica) for replica in missing if replica.kind == "quorum"]:
        say(f"adding {len(quorum_replicas)} replicas")
        site.ask("grow", quorum_replicas)
    return [replica for replica in missing if replica.kind != "quorum"]


def _continue_backups(site: BackupSite, backup: Backup, only: str | None) -> None:
    """Record that this cluster continues the backup's cluster, once the whole backup has been restored.

    Its own backups may then replace that file, and that file counts as its last backup unless it has a newer one.
    """
    manifest = backup.manifest
    running = site.contents()
    backup_record = running.parameter(BACKUP_PARAMETER)
    if only is None or manifest.database is None or _has_tasks_of(running, backup):
        last_backup_at = backup_record.get("at")
        at = max(int(manifest.at.timestamp()), last_backup_at if isinstance(last_backup_at, int) else 0)
        kept = {name: value for name, value in backup_record.items() if name == "messages_at"}
        record(site, {**kept, "at": at, "continues": manifest.cluster_id})
        if restore_mark.is_unfinished(running):
            restore_mark.clear(site)


def _check_members(running: Inventory, sections: set[str], *, grows: bool) -> None:
    """Refuse the restore if it would write vhosts or queues, or add replicas (`grows`), while a member is down."""
    down_members = sorted(node for node, is_running in running.nodes.items() if not is_running)
    if down_members and (grows or "queues" in sections or "vhosts" in sections):
        raise _refusal(f"queues get their replicas only while all members run. Start {', '.join(down_members)}")


def _check_database(file: Path | str, dumped: Dumped, facts: DatabaseFacts) -> None:
    """Refuse a dump that comes from a newer rmqcluster or a newer PostgreSQL."""
    if dumped.schema and dumped.schema not in revisions():
        raise _refusal(f"the tasks in {file} have schema {dumped.schema}, of a newer rmqcluster. Update this one")
    if dumped.postgres > facts.postgres:
        raise _refusal(
            f"the tasks in {file} are from PostgreSQL {dumped.postgres}, and this is {facts.postgres}. Use "
            f"{dumped.postgres} or newer"
        )


def _refusal(reason: str) -> OperationRefused:
    return OperationRefused(f"refused, nothing was changed: {reason}")


def import_rows(rows: Sequence[Deviation], declare: Callable[[dict[str, list[Row]]], object]) -> list[Deviation]:
    """Import the rows with `declare`, and return those that were refused, each with its reason.

    RabbitMQ stops an import at the first row that it refuses, so a refused batch is tried again in halves. A row that
    refers to a refused one is refused too.

    `declare` raises CommandFailed only if RabbitMQ has refused a row. Any other error says nothing about the rows, and
    is passed on.
    """
    refused: list[Deviation] = []
    absent: set[Reference | None] = set()

    def refuse(deviation: Deviation, reason: str) -> None:
        refused.append(replace(deviation, effect=Effect.REFUSE, reason=reason))
        if deviation.effect is Effect.ADD:
            absent.add(defined(deviation.section, deviation.row))

    def attempt(batch: Sequence[Deviation]) -> None:
        importable = []
        for deviation in batch:
            if lacking := next(
                (reference for reference in needed(deviation.section, deviation.row) if reference in absent), None
            ):
                refuse(deviation, differences.needs_refused(lacking))
            else:
                importable.append(deviation)
        try:
            if importable:
                declare(_document(importable))
        except CommandFailed as error:
            if len(importable) == 1:
                refuse(importable[0], _ADDRESS.sub("://…", str(error)))
            else:
                attempt(importable[: len(importable) // 2])
                attempt(importable[len(importable) // 2 :])

    attempt(rows)
    return refused


def _document(rows: Sequence[Deviation]) -> dict[str, list[Row]]:
    """Group the rows by section, as in a definitions file."""
    document: dict[str, list[Row]] = {}
    for deviation in rows:
        document.setdefault(deviation.section, []).append(deviation.row)
    return document
