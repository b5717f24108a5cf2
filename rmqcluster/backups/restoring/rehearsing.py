"""Proves that a backup restores, without touching any cluster. `rehearsal_request.py` is the other side."""

from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Any, Self

from rmqcluster.backups.model.message_choice import QueueChoice
from rmqcluster.backups.reading.message_progress import BatchOperator
from rmqcluster.base.amounts import quantity
from rmqcluster.base.text import Say, printable
from rmqcluster.errors import CommandFailed

if TYPE_CHECKING:
    from rmqcluster.backups.model.backup import Backup


@dataclass(frozen=True, slots=True)
class RehearsalRequest:
    """A request to rehearse a restore. Each read of the operator gives one batch."""

    contents: Any = field(repr=False)  # as `parse_contents` takes it
    index: Any = field(repr=False)  # as `parse_index` takes it; only the queues whose batches will come have messages


Ask = Callable[[RehearsalRequest, BatchOperator], dict[str, Any]]


@dataclass(frozen=True, slots=True)
class Rehearsed:
    """What a rehearsal has found."""

    rabbitmq: str
    refused: list[str]  # a line for each definition
    skipped: int | None  # how many definitions were left out on purpose, such as shovels; None if that is unknown
    queues: list[dict[str, Any]]  # each that had messages
    tasks: int | None  # None if the backup has no task database

    @classmethod
    def from_json(cls, answer: Mapping[str, Any], tasks: int | None) -> Self:
        """Read the answer of any release. Raises CommandFailed if it does not tell what was refused and has arrived."""
        if missing := [name for name in ("refused", "queues") if name not in answer]:
            advice = "Use the release of rmqcluster that the members run"
            raise CommandFailed(f"the rehearsal's report lacks {', '.join(missing)}, so it proves nothing. {advice}")
        version = answer.get("rabbitmq", "of an unknown version")
        return cls(version, answer["refused"], answer.get("skipped"), answer["queues"], tasks)

    @property
    def faults(self) -> list[str]:
        return [*self.refused, *(_difference(queue) for queue in self.queues if not queue["are_equal"])]

    def summary(self) -> str:
        arrived = sum(queue["arrived"] for queue in self.queues if queue["are_equal"])
        saved = quantity(sum(queue["saved"] for queue in self.queues), "message")
        lines = [f"{arrived:,} of {saved} in {quantity(len(self.queues), 'queue')} have arrived unchanged"]
        if self.tasks is not None:
            lines.append(f"the task database is intact, with {quantity(self.tasks, 'task')}; it was read, not loaded")
        return "\n".join(lines)


def rehearse(ask: Ask, backup: "Backup", choice: QueueChoice, say: Say) -> Rehearsed:
    """Restore all definitions and the chosen queues' messages into a throw-away broker, and compare what arrives.

    Raises CommandFailed if the backup is damaged.
    """
    database = backup.manifest.database
    for _ in backup.dump() if database else ():
        pass  # Reading it checks it.
    index = backup.saved_queues or ()
    chosen = choice.among([queue.key for queue in index], "the backup")
    numbers = [number for number, queue in enumerate(index) if queue.key in chosen and queue.messages]

    def parts() -> Iterator[bytes]:
        for batch in backup.batches(numbers) if numbers else ():
            yield batch.head() + batch.records

    saved = backup.contents
    contents = {
        "definitions": saved.definitions,
        "queues": saved.queue_rows(),
        "internal_exchanges_included": saved.internal_exchanges_included,
        "is_exact": saved.is_exact,
    }
    rows = [(queue if queue.key in chosen else replace(queue, messages=0, bytes=0)).as_json() for queue in index]
    answer = ask(RehearsalRequest(contents, rows), BatchOperator(say, "restored", 0, parts=parts()))
    return Rehearsed.from_json(answer, database.tasks if database else None)


def _difference(queue: dict[str, Any]) -> str:
    name = printable(f"{queue['vhost']} {queue['name']}", 160)
    if queue["arrived"] == queue["saved"]:
        return f"{name}: all {queue['saved']:,} messages have arrived, but not all are unchanged"
    reason = f" ({printable(queue['problem'], 300)})" if queue["problem"] else ""
    return f"{name}: {queue['arrived']:,} messages have arrived instead of {queue['saved']:,}{reason}"
