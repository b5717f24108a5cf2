"""Carries out a planned restore: the definitions, the task database, the queues' replicas, and the messages.

Shovels and federation links start last. Otherwise they would overtake the restored messages, or pass on a stream's
entries a second time.

What is left to do in the brokers follows from comparing backup and cluster again, so a restore that was killed is
simply run again. The task database is not compared: each run that includes it loads it again, unless it continues
with the messages.
"""

import secrets
from collections.abc import Callable, Mapping, Sequence
from dataclasses import asdict, dataclass, field
from datetime import UTC

from rmqcluster.backups.deciding.succession import Takeover
from rmqcluster.backups.model.backup import Backup
from rmqcluster.backups.model.contents import BACKUP_PARAMETER, Inventory, QueueName, is_unfinished
from rmqcluster.backups.reading.site import BackupSite
from rmqcluster.backups.replay.unfinished import ReplayMark
from rmqcluster.backups.restoring import message_restoring, restore_mark
from rmqcluster.backups.restoring.differences import WRITTEN, Deviation, NewReplica, missing_replicas
from rmqcluster.backups.restoring.importing import restore_definitions, row_key
from rmqcluster.backups.restoring.message_restoring import ShiftedStream
from rmqcluster.backups.restoring.restore_plan import RestorePlan, has_tasks_of, queues_in
from rmqcluster.backups.taking import record
from rmqcluster.base.text import printable
from rmqcluster.errors import BrokerUnavailable, CommandFailed, ConfigurationError, OperationRefused, RmqclusterError

NAMED_MAX = 6  # the most queues that an error names
AGAIN = "What was restored stays; to continue, run the same command again"
WITHOUT_TASKS = " with --only definitions, as the tasks are restored"
WITHOUT_THEM = "To go on without them, restore with --only definitions, and then with only --abandon"
SKIP = "To go on without what is refused, add: --skip-refused"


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


def carry_out(
    site: BackupSite, backup: Backup, agreed: RestorePlan, say: Callable[[str], None], mark: ReplayMark | None = None
) -> Restored:
    """Carry out the plan that the operator has agreed to, and return what was done. A replay has a `mark`.

    The tasks are restored even if RabbitMQ refuses definitions. `unfinished` tells whether the result is a failure.
    """
    restored = Restored(has_messages=agreed.messages is not None)
    try:
        if agreed.subject and (agreed.database or not agreed.is_blocked):
            restore_mark.keep(site, backup, agreed.subject)
        if mark and not agreed.is_blocked:
            mark.begin()
        if agreed.is_whole and (agreed.changes_brokers or agreed.database):
            restore_mark.put(site, backup.manifest.cluster_id, int(backup.manifest.at.timestamp()))
        if agreed.options.takes_over and (agreed.changes_brokers or agreed.database):
            takeover = Takeover(backup.manifest.cluster_id, secrets.token_hex(8))
            record(site, {**site.contents().parameter(BACKUP_PARAMETER), "takeover": list(takeover)})
        if agreed.messages and not agreed.is_blocked:
            message_restoring.hold_queues(site, agreed.messages)
        if agreed.changes_brokers and (rows := _before_messages(agreed)):
            say("restoring the definitions")
            restored.refused = restore_definitions(site, backup.contents, rows)
        _restore_tasks(site, backup, agreed, restored, say)
        if agreed.changes_brokers:
            restored.replicas = _add_replicas(site, backup.contents, say)
        if agreed.messages and unfinished(agreed, restored) is None:
            written = message_restoring.carry_out(site, backup, agreed.messages, queues_in(restored.refused), say)
            restored.messages = written.messages
            restored.failed_queues = written.problems
            restored.shifted_streams = written.shifted
        if agreed.movers and unfinished(agreed, restored) is None:
            say("starting the shovels and federation links")
            restored.refused += restore_definitions(site, backup.contents, agreed.movers)
        if unfinished(agreed, restored) is None:
            _end(site, backup, agreed, mark)
    except (BrokerUnavailable, CommandFailed) as error:
        raise type(error)(f"{error}. {restored.again}") from error
    return restored


def _before_messages(agreed: RestorePlan) -> list[Deviation]:
    """Return the rows to write, except for the movers."""
    later = set(map(row_key, agreed.movers))
    return [row for row in agreed.deviations if row.effect in WRITTEN and row_key(row) not in later]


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
    if agreed.subject == restore_mark.OF_TASKS:
        restore_mark.need(site, agreed.subject, None)
    if agreed.only is None:
        # Note whose tasks these are, so that a later run can complete this restore without loading them again.
        record(site, {**site.contents().parameter(BACKUP_PARAMETER), "tasks_of": int(manifest.at.timestamp())})


def _end(site: BackupSite, backup: Backup, agreed: RestorePlan, mark: ReplayMark | None) -> None:
    """End a restore that has done all that it was to do. The positions go last, so that no step repeats a message."""
    if mark:
        mark.end()
    if _leaves_nothing(backup, agreed) and not agreed.options.is_rehearsal:
        _continue_backups(site, backup, agreed.only)
    if agreed.messages:
        message_restoring.forget_positions(site, agreed.messages)
    if agreed.messages and agreed.subject:
        restore_mark.need(site, agreed.subject, None)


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
    if only is None or manifest.database is None or has_tasks_of(running, backup):
        last_backup_at = backup_record.get("at")
        at = max(int(manifest.at.timestamp()), last_backup_at if isinstance(last_backup_at, int) else 0)
        kept = {name: value for name, value in backup_record.items() if name in ("messages_at", "takeover")}
        record(site, {**kept, "at": at, "continues": manifest.cluster_id})
        if is_unfinished(running):
            restore_mark.clear(site)
