"""Plans a restore by comparing backup and cluster. It changes nothing.

Throughout, `only` is the value of `--only`: DEFINITIONS, TASKS, MESSAGES, or None for all.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from rmqcluster.backups.deciding import succession
from rmqcluster.backups.model.backup import Backup
from rmqcluster.backups.model.contents import BACKUP_PARAMETER, Inventory, QueueName, is_unfinished
from rmqcluster.backups.model.manifest import Dumped
from rmqcluster.backups.reading.brokers import EXACT_ROWS, EXCHANGE_TYPES
from rmqcluster.backups.reading.database import DatabaseFacts, TaskDatabase
from rmqcluster.backups.reading.site import BackupSite
from rmqcluster.backups.restoring import consequences, differences, message_restoring, restore_mark
from rmqcluster.backups.restoring.consequences import Consequence
from rmqcluster.backups.restoring.differences import (
    WRITTEN,
    Deviation,
    Effect,
    NewReplica,
    deviations,
    missing_replicas,
)
from rmqcluster.backups.restoring.message_restoring import MessagePlan, RestoreOptions
from rmqcluster.backups.taking import conversion_obstacle
from rmqcluster.base.text import printable
from rmqcluster.broker.argument_types import EXACT
from rmqcluster.cluster.core.queues.helpers import JOURNAL
from rmqcluster.errors import ConfigurationError, OperationRefused
from rmqcluster.tasks.storage.schema import revisions

DEFINITIONS = "definitions"
TASKS = "tasks"
MESSAGES = "messages"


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
    is_copy: bool = False  # It restores the definitions of another cluster, without replacing that one.

    @property
    def has_definitions(self) -> bool:
        return self.only in (None, DEFINITIONS)

    @property
    def is_whole(self) -> bool:
        """Whether the operator has asked for all of the backup."""
        return self.only is None and self.options.choice.is_everything

    @property
    def subject(self) -> str | None:
        """What it marks its backup as needed for, or None if it has read all that it needs."""
        if self.messages:
            return "log-" * self.options.is_from_log + restore_mark.subject(self.options.choice, self.options.into)
        return restore_mark.OF_TASKS if self.database else None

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


def plan_restore(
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
    is_copy = False
    if only == MESSAGES:
        if backup.saved_queues is None:
            raise _refusal(f"{file} was written without messages. Choose another backup")
        messages = _of_messages(site, backup, site.contents(), options, None)
    elif only != TASKS:
        running = site.contents(EXACT_ROWS, EXCHANGE_TYPES)
        is_copy = not options.takes_over and succession.is_copy(running, backup.manifest.cluster_id)
        differing, side_effects = _of_brokers(site, backup.contents, running, options, is_copy=is_copy)
        replicas = missing_replicas(backup.contents, running)
        _check_members(
            running, {deviation.section for deviation in differing if deviation.effect in WRITTEN}, grows=bool(replicas)
        )
        if only is None and any(queue.messages for queue in backup.saved_queues or ()):
            coming = queues_in([deviation for deviation in differing if deviation.effect in WRITTEN])
            messages = _of_messages(site, backup, running, options, coming)
            movers = differences.movers(differing, running)
            if is_unfinished(running) and has_tasks_of(running, backup):
                dumped = None  # Loading them again would drop the tasks that were submitted since.
    planned = RestorePlan(
        only, differing, replicas, None, None, skip_refused, side_effects, messages, movers, options, is_copy
    )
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


def queues_in(rows: Sequence[Deviation]) -> set[QueueName]:
    return {(deviation.row["vhost"], deviation.row["name"]) for deviation in rows if deviation.section == "queues"}


def has_tasks_of(running: Inventory, backup: Backup) -> bool:
    """Tell whether an unfinished restore has loaded this backup's tasks."""
    return running.parameter(BACKUP_PARAMETER).get("tasks_of") == int(backup.manifest.at.timestamp())


def _of_brokers(
    site: BackupSite, saved: Inventory, running: Inventory, options: RestoreOptions, *, is_copy: bool
) -> tuple[list[Deviation], list[Consequence]]:
    """Return the definitions that differ from the backup, and the side effects of restoring them."""
    # During a conversion a queue may be absent for a moment, and only the conversion may declare it.
    if running.parameter(JOURNAL):
        raise _refusal(conversion_obstacle())
    planned = deviations(saved, running, site.ask("plugins", None))
    if options.is_rehearsal:
        planned = differences.without_movers(planned, running, "a rehearsal starts no shovel or federation link")
    elif is_copy:
        reason = "it would take another cluster's messages. If this cluster replaces that one, add: --take-over"
        planned = differences.without_movers(planned, running, reason)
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
