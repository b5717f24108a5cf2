"""Decides which queues' messages go into a backup, checks that they fit on its disk, and has them written."""

import shutil
from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from rmqcluster.base.amounts import size_in_words
from rmqcluster.base.text import Say, printable
from rmqcluster.broker.definitions import task_topology
from rmqcluster.cluster.core.queues.room import MOVER_MARGIN_BYTES, RESERVE
from rmqcluster.errors import OperationRefused
from rmqcluster.operate.backup.archive import Sink
from rmqcluster.operate.backup.batches import Omission, SavedQueue
from rmqcluster.operate.backup.contents import Inventory, QueueName
from rmqcluster.operate.backup.message_choice import BacklogSurvey, DiskSpace, QueueChoice
from rmqcluster.operate.backup.message_progress import BatchOperator
from rmqcluster.operate.backup.site import BackupSite
from rmqcluster.tasks.storage.schema import LANDMARK

READABLE_TYPES = ("quorum", "stream")  # A classic queue shows its messages only by delivering them.
PROPERTIES_BYTES = 100  # an estimate for each message, since a queue counts only the bodies
# A member's disk may be the backup's if their free space differs by less than this. A member's figure lags.
SAME_DISK_BYTES = 2**30
_SCHEDULERS_QUEUES = ("tasks.", "scheduler.", "metrics.")  # how their names begin


@dataclass(frozen=True, slots=True)
class MessageOptions:
    """What `backup --messages` is to save. `say` gets the progress."""

    choice: QueueChoice
    say: Say


def reserved_bytes(free_bytes: int, disks: Sequence[DiskSpace]) -> int:
    """Return the space to leave on the backup's disk, so that a member which may share it raises no alarm. Pure."""
    limits = [disk.limit_bytes for disk in disks if abs(disk.free_bytes - free_bytes) < SAME_DISK_BYTES]
    return round(max(limits, default=0) * (1 + RESERVE)) + MOVER_MARGIN_BYTES


def first_index(contents: Inventory, survey: BacklogSurvey, choice: QueueChoice) -> list[SavedQueue]:
    """Return the backup's index before anything is saved. The queues without an omission are to be read. Pure.

    A queue that the definitions lack is exclusive, or was declared after the backup began. It is listed only if it has
    messages that could never be saved.
    """
    defined = {(row["vhost"], row["name"]) for row in contents.rows("queues")}
    chosen = choice.among(survey.queues, "this cluster")
    schedulers = _schedulers_queues(contents)
    index = []
    for key, queue in sorted(survey.queues.items()):
        omission: Omission | None
        if queue.type not in READABLE_TYPES:
            omission = Omission.TYPE
        elif key not in chosen:
            omission = Omission.NOT_CHOSEN
        else:
            omission = Omission.TASKS if key in schedulers and key[1] not in choice.names else None
        if key in defined or (omission is Omission.TYPE and queue.messages):
            index.append(SavedQueue(*key, queue.type, omission=omission, left_out=queue.messages if omission else 0))
    return index


def _schedulers_queues(contents: Inventory) -> set[QueueName]:
    """Return the queues between schedulers and workers, whose messages follow from the task database."""
    vhosts = [row["vhost"] for row in contents.rows("exchanges") if row.get("name") == LANDMARK]
    rows = (row for vhost in vhosts for row in task_topology.topology(vhost)["queues"])
    return {(str(row["vhost"]), str(row["name"])) for row in rows if str(row["name"]).startswith(_SCHEDULERS_QUEUES)}


class MessageSource:
    """The messages for a backup in `directory`. Creating it surveys the cluster, and `save` reads them.

    Raises OperationRefused if they do not fit on the disk, and WrongArgument for a choice that fits no readable queue.
    """

    def __init__(self, site: BackupSite, contents: Inventory, options: MessageOptions, directory: Path) -> None:
        self._site = site
        self._say = options.say
        self._directory = directory
        self._survey = site.survey(contents.version)
        self._index = first_index(contents, self._survey, options.choice)
        self._wanted = {
            number: self._survey.queues[queue.key] for number, queue in enumerate(self._index) if not queue.omission
        }
        for key in options.choice.among(self._survey.queues, "this cluster") if options.choice.names else ():
            if (kind := self._survey.queues[key].type) not in READABLE_TYPES:
                raise _refusal(f"{printable(key[1])} is a {kind} queue, whose messages cannot be read unnoticed")
        self._reserved_bytes = reserved_bytes(shutil.disk_usage(directory).free, self._survey.disks)
        self._require_room(
            sum((queue.size_bytes or 0) + PROPERTIES_BYTES * (queue.messages or 0) for queue in self._wanted.values())
        )

    def save(self, sink: Sink) -> list[SavedQueue]:
        """Pass the batches to `sink`, and return the backup's index."""

        def write(data: bytes) -> None:
            self._require_room(len(data))
            sink(data)

        total = sum(queue.messages or 0 for queue in self._wanted.values())
        queues = [[number, *self._index[number].key, live.type, live.leader] for number, live in self._wanted.items()]
        answer = self._site.ask_about_messages("save", queues, BatchOperator(self._say, "saved", total, sink=write))
        index = list(self._index)
        for number, messages, size_bytes, problem in answer["saved"]:
            index[number] = replace(index[number], messages=messages, bytes=size_bytes)
            if problem:
                counted = self._wanted[number].messages
                left_out = counted - messages if counted is not None and counted > messages else None
                index[number] = replace(index[number], omission=Omission.FAILED, left_out=left_out, problem=problem)
        return index

    def _require_room(self, size_bytes: int) -> None:
        free_bytes = shutil.disk_usage(self._directory).free
        if size_bytes > free_bytes - self._reserved_bytes:
            raise _refusal(
                f"the disk of {self._directory} has {size_in_words(free_bytes)} free, of which "
                f"{size_in_words(self._reserved_bytes)} must stay free, and the messages need at least "
                f"{size_in_words(size_bytes)} more. Make room, or choose queues with --queue"
            )


def _refusal(reason: str) -> OperationRefused:
    return OperationRefused(f"refused, no backup was written: {reason}")
