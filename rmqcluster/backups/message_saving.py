"""Decides which queues' messages go into a backup, checks that they fit on its disk, and has them written."""

import shutil
from collections.abc import Sequence
from contextlib import closing
from dataclasses import dataclass, replace
from pathlib import Path

from rmqcluster.backups.model.batches import READABLE_TYPES, Omission, SavedQueue
from rmqcluster.backups.model.blob import Sink
from rmqcluster.backups.model.contents import Inventory, QueueName
from rmqcluster.backups.model.held import HeldQueue, batches
from rmqcluster.backups.model.message_choice import BacklogSurvey, QueueChoice
from rmqcluster.backups.reading.message_progress import BatchOperator
from rmqcluster.backups.reading.site import BackupSite
from rmqcluster.backups.storing.files.spool import Spool
from rmqcluster.base.amounts import size_in_words
from rmqcluster.base.text import Say, printable
from rmqcluster.broker.definitions import task_topology
from rmqcluster.destinations.disk_reserve import reserved_bytes
from rmqcluster.errors import OperationRefused
from rmqcluster.tasks.storage.schema import LANDMARK

PROPERTIES_BYTES = 100  # an estimate for each message, since a queue counts only the bodies
SPOOL_FILE_BYTES_MIN = 64 * 2**20
SPOOL_FILES = 200  # about how many a large backup opens
_SCHEDULERS_QUEUES = ("tasks.", "scheduler.", "metrics.")  # how their names begin


@dataclass(frozen=True, slots=True)
class MessageOptions:
    """What `backup --messages` is to save. `say` gets the progress."""

    choice: QueueChoice
    say: Say
    is_encrypted: bool = False  # Then no message may reach the disk as it is.


def first_index(contents: Inventory, survey: BacklogSurvey, choice: QueueChoice) -> list[SavedQueue]:
    """Return the backup's index before anything is saved. The queues without an omission are to be read. Pure.

    A queue that the definitions lack is exclusive, or was declared after the backup began. It is listed only if it has
    messages that could never be saved.
    """
    defined = {(row["vhost"], row["name"]) for row in contents.rows("queues")}
    chosen = choice.among(survey.queues, "this cluster")
    schedulers = schedulers_queues(contents)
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


def schedulers_queues(contents: Inventory) -> set[QueueName]:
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
        self._is_encrypted = options.is_encrypted
        self._directory = directory
        self._survey = site.survey(contents.version)
        self._choice = options.choice
        self._index = first_index(contents, self._survey, options.choice)
        self._wanted = {queue.key: self._survey.queues[queue.key] for queue in self._index if not queue.omission}
        for key in options.choice.among(self._survey.queues, "this cluster") if options.choice.names else ():
            if (kind := self._survey.queues[key].type) not in READABLE_TYPES:
                raise OperationRefused(
                    f"{printable(key[1])} is a {kind} queue, whose messages cannot be read unnoticed"
                )
        self._reserved_bytes = reserved_bytes(shutil.disk_usage(directory).free, self._survey.disks)
        wanted = self._wanted.values()
        size_bytes = sum((queue.size_bytes or 0) + PROPERTIES_BYTES * (queue.messages or 0) for queue in wanted)
        self._spool_file_bytes = max(SPOOL_FILE_BYTES_MIN, size_bytes // SPOOL_FILES)
        self._require_room(size_bytes + min(size_bytes, self._spool_file_bytes))

    def save(self, sink: Sink) -> list[SavedQueue]:
        """Pass the batches to `sink`, and return the backup's index."""
        with closing(Spool(self._directory, self._spool_file_bytes, is_encrypted=self._is_encrypted)) as spool:
            queues = self._indexed(self._cut(spool))
            spool.expect(blob for queue in queues for blob in queue.blobs)
            sizes = [0] * len(queues)
            for batch in batches(queues, spool.read):
                self._require_room(len(batch.records))
                sink(batch.head() + batch.records)
                sizes[batch.queue] += len(batch.records)
        return [replace(queue.saved, bytes=size) for queue, size in zip(queues, sizes, strict=True)]

    def _cut(self, spool: Spool) -> list[HeldQueue]:
        def write(data: bytes) -> None:
            self._require_room(len(data))
            spool.write(data)

        choice = self._choice
        argument = {
            "known": [[*queue.key, queue.omission] for queue in self._index],
            "open_vhosts": None if choice.is_everything else [] if choice.names else [choice.vhost],
        }
        total = sum(queue.messages or 0 for queue in self._wanted.values())
        answer = self._site.ask_about_messages("save", argument, BatchOperator(self._say, "saved", total, sink=write))
        return [HeldQueue.from_json(queue) for queue in answer["queues"]]

    def _indexed(self, held: Sequence[HeldQueue]) -> list[HeldQueue]:
        """Return the queues of the index with what the cut has of them, and the newer ones that have messages."""
        queues = {saved.key: HeldQueue(saved) for saved in self._index}
        for queue in held:
            saved = queue.saved
            if queue.key in self._wanted or saved.messages:
                counted = self._wanted[queue.key].messages if queue.key in self._wanted else None
                if saved.left_out is None and counted is not None and counted > saved.messages:
                    saved = replace(saved, left_out=counted - saved.messages)
                queues[queue.key] = replace(queue, saved=saved)
        return [queues[key] for key in sorted(queues)]

    def _require_room(self, size_bytes: int) -> None:
        free_bytes = shutil.disk_usage(self._directory).free
        if size_bytes > free_bytes - self._reserved_bytes:
            raise OperationRefused(
                f"the disk of {self._directory} has {size_in_words(free_bytes)} free, of which "
                f"{size_in_words(self._reserved_bytes)} must stay free, and the messages need at least "
                f"{size_in_words(size_bytes)} more. Make room, or choose queues with --queue"
            )
