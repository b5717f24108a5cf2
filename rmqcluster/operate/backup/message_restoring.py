"""Plans and carries out the restore of a backup's messages.

The cluster keeps the *position* of an unfinished restore: how many of the backup's batches it has passed. The same
command continues from there, on any host.
"""

import hashlib
import json
from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass
from itertools import islice

from rmqcluster.base.text import Say, listed, printable
from rmqcluster.cluster.core.queues.room import MESSAGE_OVERHEAD_BYTES
from rmqcluster.errors import OperationRefused, WrongArgument
from rmqcluster.operate.backup.archive import Archive
from rmqcluster.operate.backup.batches import POSITION, SavedQueue
from rmqcluster.operate.backup.contents import Inventory, QueueName, Row
from rmqcluster.operate.backup.message_choice import BacklogSurvey, DiskSpace, LiveQueue, QueueChoice
from rmqcluster.operate.backup.message_progress import BatchOperator
from rmqcluster.operate.backup.site import BackupSite
from rmqcluster.operate.transfer.traits import drop_limits


@dataclass(frozen=True, slots=True)
class RestoreOptions:
    """The options of `restore` that concern messages."""

    choice: QueueChoice = QueueChoice()  # noqa: RUF009 - it is frozen
    into: str | None = None  # the queue that gets the messages of the only chosen one
    adds: bool = False  # Queues that have messages may get more.
    starts_over: bool = False  # An unfinished restore is not continued.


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
    def key(self) -> QueueName:
        return self.saved.vhost, self.name


@dataclass(frozen=True, slots=True)
class MessagePlan:
    """What a restore will do with messages."""

    id: str  # the same for each run with this backup and these queues
    options: RestoreOptions
    position: int | None  # that of an unfinished run, if there is one
    targets: list[TargetQueue]
    without_queue: list[SavedQueue]  # not restored, because their queue's definition is refused
    left_out: list[SavedQueue]  # the chosen queues that had messages which the backup lacks
    short_disks: list[DiskSpace]  # the members that have no room for all of the messages

    @property
    def continues(self) -> bool:
        return self.position is not None and not self.options.starts_over

    @property
    def messages(self) -> int:
        return sum(target.messages for target in self.targets)


def plan(
    backup: Archive,
    running: Inventory,
    survey: BacklogSurvey,
    options: RestoreOptions,
    coming: Collection[QueueName] | None,
) -> MessagePlan:
    """Plan the restore of the backup's messages. This reads all of them, and changes nothing.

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
    position = survey.positions.get(restore_id)
    remaining = backup.count_messages(0 if options.starts_over else position or 0)
    limits = _LengthLimits(running, None if coming is None else backup.contents)
    targets = []
    without_queue = []
    for number, saved in enumerate(index):
        if saved.key not in chosen or not remaining[number]:
            continue
        key = (saved.vhost, options.into or saved.name)
        live = survey.queues.get(key)
        if live is None and not options.into and key not in (coming or ()):
            without_queue.append(saved)
            continue
        is_new = live is None and options.into is not None
        live = live or LiveQueue(saved.type, "", 0, 0)
        messages = remaining[number]
        size_bytes = saved.bytes * messages // saved.messages + (live.size_bytes or 0)
        may_drop = limits.are_exceeded(key, live.type, messages + (live.messages or 0), size_bytes)
        targets.append(TargetQueue(number, saved, key[1], messages, live.messages, is_new, may_drop))
    needed = sum(target.saved.bytes + MESSAGE_OVERHEAD_BYTES * target.messages for target in targets)
    short_disks = [disk for disk in survey.disks if targets and disk.free_bytes - disk.limit_bytes < needed]
    left_out = [queue for queue in index if queue.key in chosen and queue.omission and queue.left_out != 0]
    planned = MessagePlan(restore_id, options, position, targets, without_queue, left_out, short_disks)
    _check_targets(planned, running, restores_definitions=coming is not None)
    return planned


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


class _LengthLimits:
    """The length limits of the queues once the definitions of `saved`, if given, are restored into `running`."""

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

    def are_exceeded(self, key: QueueName, kind: str, messages: int, size_bytes: int) -> bool:
        row = {**self._queues.get(key, {}), "vhost": key[0], "name": key[1], "type": kind}
        limits = drop_limits(row, self._policies, self._version)
        return messages > limits.messages or size_bytes > limits.bytes


def carry_out(site: BackupSite, backup: Archive, agreed: MessagePlan, refused: Collection[QueueName], say: Say) -> int:
    """Restore the planned messages, except to the queues that RabbitMQ has `refused`. Return their number."""
    targets = {target.number: target for target in agreed.targets if target.key not in refused}
    if not targets and agreed.position is None:
        return 0
    total = sum(target.messages for target in targets.values())
    say(f"restoring {total:,} messages")
    if new_queues := [_declaration(target) for target in targets.values() if target.is_new]:
        site.ask("declare", {"queues": new_queues})

    def parts() -> Iterator[bytes]:
        batches = enumerate(backup.batches(), 1)
        for position, batch in islice(batches, agreed.position if agreed.continues else 0, None):
            if batch.queue in targets:
                yield POSITION.pack(position) + batch.head() + batch.records

    argument = {
        "restore": agreed.id,
        "position": agreed.position,
        "starts_over": agreed.options.starts_over,
        "targets": {str(number): target.key for number, target in targets.items()},
    }
    operator = BatchOperator(say, "restored", total, parts=parts())
    return int(site.ask_about_messages("restore", argument, operator)["messages"])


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
