"""Plans and carries out the restore of a backup's messages.

Each queue keeps its *position* in an unfinished restore: how many of its saved messages it has got. The same command
continues from there, on any host. A plan counts from the backup's index, so it fetches no message of a restore point.

Applications start only after a restore. So for a *grace* time, no restored message expires, and no restored queue that
has not had a consumer. Only a delay queue, which passes its messages on when they expire, keeps to its schedule.
"""

import hashlib
import json
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from rmqcluster.backups.model.backup import Backup
from rmqcluster.backups.model.batches import SavedQueue
from rmqcluster.backups.model.contents import Inventory, QueueName, Row
from rmqcluster.backups.model.message_choice import BacklogSurvey, LiveQueue, Position, QueueChoice, parse_positions
from rmqcluster.backups.reading.message_progress import BatchOperator
from rmqcluster.backups.reading.site import BackupSite
from rmqcluster.backups.restoring.batch_source import BatchSource
from rmqcluster.base.text import Say, listed, printable
from rmqcluster.broker.definitions.traits import drop_limits, possible_values
from rmqcluster.cluster.core.queues.room import MESSAGE_OVERHEAD_BYTES
from rmqcluster.destinations.disk_reserve import DiskSpace
from rmqcluster.errors import OperationRefused, WrongArgument

# The grace is bounded, because a queue without consumers may rely on its TTL to stay short.
GRACE_SECONDS = 3600
# It is longer by the time that the restore itself takes at these rates, which a slow cluster still reaches.
_MESSAGES_PER_SECOND = 1000
_BYTES_PER_SECOND = 5_000_000


@dataclass(frozen=True, slots=True)
class RestoreOptions:
    """The options of `restore`, apart from those that choose a backup or its parts."""

    choice: QueueChoice = QueueChoice()  # noqa: RUF009 - it is frozen
    into: str | None = None  # the queue that gets the messages of the only chosen one
    adds: bool = False  # Queues that have messages may get more.
    starts_over: bool = False  # An unfinished restore is not continued.
    is_rehearsal: bool = False  # Nothing may move messages, and the cluster does not succeed the backup's.
    takes_over: bool = False  # The cluster replaces the backup's; see `succession.py`.
    allows_partial: bool = False  # The replay log may lack messages that a member or a point has which is away.
    is_from_log: bool = False  # The replay log has told just which messages are wanted.


@dataclass(frozen=True, slots=True)
class TargetQueue:
    """A queue that gets messages."""

    number: int  # of the saved queue, in the backup's index
    saved: SavedQueue
    name: str
    messages: int  # how many are still to be restored
    waiting: int | None  # how many it has; None if it has not said
    is_new: bool = False  # It is declared for `--into`.
    may_drop: bool = False  # Its length limit may drop its oldest messages for these.

    @property
    def position(self) -> int:
        """How many of the saved messages an interrupted run has restored."""
        return self.saved.messages - self.messages

    @property
    def key(self) -> QueueName:
        return self.saved.vhost, self.name


@dataclass(frozen=True, slots=True)
class MessagePlan:
    """What a restore will do with messages."""

    id: str  # the same for each run with this backup and these queues
    options: RestoreOptions
    positions: Mapping[QueueName, Position]  # those of an unfinished run
    targets: list[TargetQueue]
    without_queue: list[SavedQueue]  # not restored, because their queue's definition is refused
    left_out: list[SavedQueue]  # the chosen queues that had messages which the backup lacks
    short_disks: list[DiskSpace]  # the members that have no room for all of the messages
    expiring: Sequence[QueueName] = ()  # the restored queues that RabbitMQ may delete while they are unused

    @property
    def continues(self) -> bool:
        return bool(self.positions) and not self.options.starts_over

    @property
    def messages(self) -> int:
        return sum(target.messages for target in self.targets)

    @property
    def grace_seconds(self) -> int:
        size_bytes = sum(target.saved.bytes for target in self.targets)
        return GRACE_SECONDS + self.messages // _MESSAGES_PER_SECOND + size_bytes // _BYTES_PER_SECOND


class ShiftedStream(NamedTuple):
    """A stream whose restored entries have higher offsets than they had, by at least `least` and at most `most`."""

    key: QueueName
    least: int
    most: int


@dataclass(frozen=True, slots=True)
class WrittenMessages:
    """What a restore has done with messages."""

    messages: int = 0
    problems: Mapping[QueueName, str] = field(default_factory=dict)  # why each of these queues lacks some
    shifted: Sequence[ShiftedStream] = ()


def plan(
    backup: Backup,
    running: Inventory,
    survey: BacklogSurvey,
    options: RestoreOptions,
    coming: Collection[QueueName] | None,
) -> MessagePlan:
    """Plan the restore of the backup's messages. This changes nothing.

    `coming` has the queues that the restore of the definitions will declare, and is None if there is no such restore.
    Raises UnusableBackup, OperationRefused or WrongArgument.
    """
    index = backup.saved_queues or ()
    # A queue that was left out does not make the name of a saved one ambiguous.
    saved_names = {queue.name for queue in index if queue.is_saved} & set(options.choice.names)
    candidates = [queue.key for queue in index if queue.is_saved or queue.name not in saved_names]
    chosen = options.choice.among(candidates, "the backup")
    _check_choice([queue for queue in index if queue.key in chosen], options)
    identity = json.dumps([backup.checksum, sorted(chosen), options.into])
    restore_id = hashlib.sha256(identity.encode()).hexdigest()[:16]
    positions = survey.positions.get(restore_id, {})
    backup.count_messages()
    settings = _QueueSettings(running, None if coming is None else backup.contents)
    targets = []
    without_queue = []
    for number, saved in enumerate(index):
        key = (saved.vhost, options.into or saved.name)
        live = survey.queues.get(key)
        messages = saved.messages - (0 if options.starts_over else _kept(positions.get(key), live))
        if saved.key not in chosen or not messages:
            continue
        if live is None and not options.into and key not in (coming or ()):
            without_queue.append(saved)
            continue
        is_new = live is None and options.into is not None
        live = live or LiveQueue(saved.type, "", 0, 0)
        size_bytes = saved.bytes * messages // saved.messages + (live.size_bytes or 0)
        may_drop = settings.exceed_limits(key, live.type, messages + (live.messages or 0), size_bytes)
        targets.append(TargetQueue(number, saved, key[1], messages, live.messages, is_new, may_drop))
    needed = sum(target.saved.bytes + MESSAGE_OVERHEAD_BYTES * target.messages for target in targets)
    short_disks = [disk for disk in survey.disks if targets and disk.spare_bytes < needed]
    left_out = [queue for queue in index if queue.key in chosen and queue.omission and queue.left_out != 0]
    kinds = {key: queue.kind for key, queue in (*backup.contents.queues.items(), *running.queues.items())}
    restored = sorted({*(coming or ()), *positions, *(target.key for target in targets)} & kinds.keys())
    expiring = [key for key in restored if settings.may_expire(key, kinds[key])]
    planned = MessagePlan(restore_id, options, positions, targets, without_queue, left_out, short_disks, expiring)
    _check_targets(planned, running, restores_definitions=coming is not None)
    return planned


def _kept(position: Position | None, live: LiveQueue | None) -> int:
    """Return how many messages of an interrupted run count as restored.

    None does if the queue is empty without a reason. It may have been purged, and twice is better than never.
    """
    if position is None or live is None or (live.messages == 0 and not position.is_drained):
        return 0
    return position.messages


def _check_choice(chosen: Sequence[SavedQueue], options: RestoreOptions) -> None:
    for queue in chosen if options.choice.names else ():
        if not queue.is_saved:
            raise _refusal(f"the backup has left out the messages of {printable(queue.name)}")
    if options.into is not None and (not 0 < len(options.into.encode()) < 256 or options.into.startswith("amq.")):
        raise WrongArgument("--into needs a queue's name: 1 to 255 bytes, which do not begin with amq.")


def _check_targets(planned: MessagePlan, running: Inventory, *, restores_definitions: bool) -> None:
    """Refuse a plan that lacks a queue or its virtual host."""
    if planned.without_queue and not restores_definitions:
        raise _refusal(
            f"this cluster lacks {_names([queue.key for queue in planned.without_queue])}. Restore the definitions "
            "first with --only definitions, or name another queue with --queue and --into"
        )
    vhosts = {row["name"] for row in running.rows("vhosts")}
    if new := [target.key for target in planned.targets if target.is_new and target.saved.vhost not in vhosts]:
        raise _refusal(f"this cluster lacks the virtual host of {_names(new)}. Restore with --only definitions first")


def check_unoccupied(planned: MessagePlan, *, restores_definitions: bool) -> None:
    """Refuse a plan that would add to messages without being asked to."""
    occupied = [target.key for target in planned.targets if target.waiting != 0]
    if occupied and not planned.options.adds and not planned.continues:
        without_messages = ". For no messages, add: --only definitions" if restores_definitions else ""
        raise _refusal(
            f"there are or may be messages in {_names(occupied)}. To put the backup's behind them, add: --add. To keep "
            f"them apart, use --queue and --into{without_messages}"
        )


class _QueueSettings:
    """The queues' arguments and policies once the definitions of `saved`, if given, are restored into `running`."""

    def __init__(self, running: Inventory, saved: Inventory | None) -> None:
        inventories = [running, *([saved] if saved else [])]
        self._version = running.version
        self._queues = {_key(row): row for inventory in inventories[::-1] for row in inventory.rows("queues")}
        policies = {_key(row): row for inventory in inventories for row in inventory.rows("policies")}
        operator_policies = {
            _key(row): {**row, **row["value"]}
            for inventory in inventories
            for row in inventory.rows("parameters")
            if row.get("component") == "operator_policy" and isinstance(row.get("value"), dict)
        }
        self._policies = [list(policies.values()), list(operator_policies.values())]

    def exceed_limits(self, key: QueueName, kind: str, messages: int, size_bytes: int) -> bool:
        """Tell whether so many messages would make the queue drop its oldest."""
        limits = drop_limits(self._row(key, kind), self._policies, self._version)
        return messages > limits.messages or size_bytes > limits.bytes

    def may_expire(self, key: QueueName, kind: str) -> bool:
        return any(possible_values(self._row(key, kind), self._policies, self._version, ["expires"]))

    def _row(self, key: QueueName, kind: str) -> Row:
        return {**self._queues.get(key, {}), "vhost": key[0], "name": key[1], "type": kind}


def hold_queues(site: BackupSite, agreed: MessagePlan) -> None:
    """Keep the restored queues from expiring during the grace time. This may precede their declaration."""
    if agreed.expiring:
        argument = {"step": "hold", "queues": agreed.expiring, "grace_ms": 1000 * agreed.grace_seconds}
        site.ask_about_messages("restore", argument, None)


def carry_out(
    site: BackupSite, backup: Backup, agreed: MessagePlan, refused: Collection[QueueName], say: Say
) -> WrittenMessages:
    """Restore the planned messages, except to the queues that RabbitMQ has `refused`.

    A queue that fails does not stop the others. The positions stay until `forget_positions` is called.
    """
    targets = {target.number: target for target in agreed.targets if target.key not in refused}
    if not targets:
        return WrittenMessages(shifted=_shifted(agreed.positions))
    total = sum(target.messages for target in targets.values())
    say(f"restoring {total:,} messages")
    if new_queues := [_declaration(target) for target in targets.values() if target.is_new]:
        site.ask("declare", {"queues": new_queues})
    argument = {
        "step": "write",
        "restore": agreed.id,
        "written": sum(position.messages for position in agreed.positions.values()),
        "grace_ms": 1000 * agreed.grace_seconds,
        "targets": {str(number): _described(target, agreed.options) for number, target in targets.items()},
    }
    source = BatchSource(backup, {number: target.position for number, target in targets.items()})
    answer = site.ask_about_messages("restore", argument, BatchOperator(say, "restored", total, parts=source.parts()))
    positions = parse_positions(answer).get(agreed.id, {})
    problems = {}
    for number, target in targets.items():
        is_complete = target.key in positions and positions[target.key].messages == target.saved.messages
        problem = answer["problems"].get(str(number)) or source.problems.get(number)
        if problem or not is_complete:
            problems[target.key] = problem or "it was deleted during the restore"
    return WrittenMessages(answer["messages"], problems, _shifted(positions))


def forget_positions(site: BackupSite, agreed: MessagePlan) -> None:
    """End the restore of the messages, so that the same command would restore all of them again."""
    if agreed.targets or agreed.positions:
        site.ask_about_messages("restore", {"step": "forget", "restore": agreed.id}, None)


def _shifted(positions: Mapping[QueueName, Position]) -> list[ShiftedStream]:
    shifts = ((key, position.shifts) for key, position in sorted(positions.items()))
    return [ShiftedStream(key, *bounds) for key, bounds in shifts if bounds and any(bounds)]


def _described(target: TargetQueue, options: RestoreOptions) -> Row:
    """Return what the brokers need to know of a queue. In a rehearsal, even a delay queue keeps its messages."""
    return {
        "vhost": target.saved.vhost,
        "name": target.name,
        "total": target.saved.messages,
        "stored_offsets": dict(target.saved.stored_offsets),
        "had_consumers": options.is_rehearsal or target.saved.has_consumers is True,
    }


def _declaration(target: TargetQueue) -> Row:
    """Return the definition of a queue for `--into`. It has none of the arguments that could drop its messages."""
    arguments = {"x-queue-type": target.saved.type}
    return {
        "vhost": target.saved.vhost,
        "name": target.name,
        "durable": True,
        "auto_delete": False,
        "arguments": arguments,
    }


def _key(row: Row) -> QueueName:
    return row.get("vhost", ""), row.get("name", "")


def _names(queues: Sequence[QueueName]) -> str:
    return listed(tuple(printable(f"{vhost} {name}", 120) for vhost, name in queues))


def _refusal(reason: str) -> OperationRefused:
    return OperationRefused(f"refused, nothing was changed: {reason}")
