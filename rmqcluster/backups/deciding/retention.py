"""Decides which of the dated backups (*generations*) in a directory may be deleted. It touches no file.

A generation is deleted once `keep` later ones of the same cluster, among them the new one, can each take its place.
That means that they have not lost much of what it has (see `losses`). So the backups of a cluster that was emptied
replace each other, but not those from before the loss. The place of a backup with messages can be taken only by one
that has the messages of the same queues.

The last generation before a purge or a deletion is *pinned* for two weeks. At most `keep` are, so the directory stays
bounded even if an application purges every day.
"""

from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import datetime
from functools import cached_property
from itertools import islice
from pathlib import Path
from typing import Protocol

from rmqcluster.backups.deciding import rescues
from rmqcluster.backups.deciding.rescues import Candidate, Rescue
from rmqcluster.backups.model.batches import SavedQueue
from rmqcluster.backups.model.contents import COUNTED, Inventory, QueueName, Row
from rmqcluster.backups.model.losses import LossRecord
from rmqcluster.backups.model.summary import RowCount
from rmqcluster.base.commands import shell_word
from rmqcluster.broker.definitions import rows, wanted_rows
from rmqcluster.broker.definitions.desired import PARAMETER
from rmqcluster.cluster.core.queues.purges import LARGE_MESSAGES
from rmqcluster.tasks.storage.schema import LANDMARK


class Comparable(Protocol):
    """What `losses` compares of a backup file or a restore point. See `BackupGeneration`."""

    @property
    def is_complete(self) -> bool: ...

    @property
    def counts(self) -> Mapping[str, RowCount]: ...

    @property
    def tasks(self) -> int | None: ...


@dataclass(frozen=True)
class BackupGeneration:
    """The summary of a dated backup file that has passed its checks."""

    path: Path
    number: int  # gives the order of the backups; `at` cannot, since a clock may be set back
    at: datetime
    cluster_id: str  # "" if unknown
    is_complete: bool
    counts: Mapping[str, RowCount]  # by section
    tasks: int | None  # their number; None without a task database
    index: Sequence[SavedQueue] | None = None  # of its messages; None if it was taken without them
    loss_record: LossRecord = field(default_factory=LossRecord)

    @cached_property
    def candidate(self) -> Candidate:
        name = str(self.path)
        argument = shell_word(f"./{name}" if name.startswith("-") else name)
        unnamed = Candidate.of(self.at, self.cluster_id, self.index, self.loss_record)
        return replace(unnamed, label=name, argument=argument)

    @property
    def messages(self) -> int:
        return sum(queue.messages for queue in self.index or ())


@dataclass(frozen=True, slots=True)
class RetentionPlan:
    """The earlier generations that are deleted, or kept for a special reason. Each list has the newest first."""

    expired: list[BackupGeneration] = field(default_factory=list)  # to be deleted
    protected: list[BackupGeneration] = field(default_factory=list)  # the new backup cannot take their place
    pinned: list[BackupGeneration] = field(default_factory=list)  # they would have expired, but for a loss after them
    foreign: list[BackupGeneration] = field(default_factory=list)  # not known to be of this cluster


def decide(
    new: BackupGeneration, earlier: Sequence[BackupGeneration], keep: int, needed: Collection[float] = ()
) -> RetentionPlan:
    """Decide which `earlier` generations expire now that `new` exists. `earlier` must have the newest first.

    `needed` are the Unix times of those that an unfinished restore needs.
    """
    plan = RetentionPlan()
    kept = [new]
    before_losses = _before_losses(new, [other for other in earlier if other.cluster_id == new.cluster_id], keep)
    for generation in earlier:
        successors = (later for later in kept if not losses(generation, later) and covers(later, generation))
        if not new.cluster_id or generation.cluster_id != new.cluster_id:
            plan.foreign.append(generation)
        elif losses(generation, new):
            plan.protected.append(generation)
            kept.append(generation)
        elif len(kept) < keep or len(list(islice(successors, keep))) < keep:
            kept.append(generation)
        elif generation.at.timestamp() not in needed:
            (plan.pinned if generation.candidate in before_losses else plan.expired).append(generation)
    return plan


def _before_losses(new: BackupGeneration, earlier: Sequence[BackupGeneration], keep: int) -> list[Candidate]:
    """Return the at most `keep` generations that are the last to have the messages of a recent loss.

    Recorded losses come before suspected ones. Then each queue's largest comes first, so that a queue which is purged
    every day does not crowd out the others.
    """
    numbers = {each.candidate: each.number for each in reversed(earlier) if each.index is not None}
    seen: Counter[QueueName] = Counter()

    def rank(rescue: Rescue) -> tuple[bool, int]:
        seen[rescue.queue] += 1
        return rescue.loss is None, seen[rescue.queue]

    def is_recent(rescue: Rescue) -> bool:
        # The running number counts too, so that a clock which has jumped ahead deletes nothing at once.
        is_young = new.at.timestamp() - rescue.at < rescues.KEPT_SECONDS
        return rescue.to_keep is not None and (is_young or new.number - numbers[rescue.to_keep] <= 2 * keep)

    recent = filter(is_recent, rescues.find(list(numbers), new.candidate))
    largest_first = sorted(recent, key=lambda rescue: (-rescue.messages, -rescue.at))
    return list(dict.fromkeys(filter(None, (rescue.to_keep for rescue in sorted(largest_first, key=rank)))))[:keep]


def covers(later: BackupGeneration, earlier: BackupGeneration) -> bool:
    """Tell whether `later` has read each queue that still exists at least as well as `earlier` has."""
    saved = [queue for queue in earlier.index or () if queue.is_saved]
    if later.index is None:
        return not saved
    omitted = {queue.key: queue for queue in later.index if queue.omission}
    return all(queue.key not in omitted or (queue.omission and omitted[queue.key].messages) for queue in saved)


def losses(earlier: Comparable, later: Comparable, *, of_definitions: bool = True, of_tasks: bool = True) -> list[str]:
    """Return the reasons why `later` cannot take the place of `earlier`. The list is empty if it can.

    `of_definitions` and `of_tasks` say which parts of the backups are compared.
    """
    reasons = list(_lost_definitions(earlier, later)) if of_definitions else []
    if of_tasks and earlier.tasks is not None and later.tasks is None:
        reasons.append("no task database")
    # Only a drop to zero counts. Any smaller drop is normal, because old tasks expire.
    if of_tasks and earlier.tasks and later.tasks == 0:
        reasons.append(f"tasks: 0 instead of {earlier.tasks}")
    return reasons


def _lost_definitions(earlier: Comparable, later: Comparable) -> Iterator[str]:
    """Yield a reason if `later` has become incomplete, and one for each section that has lost most of its rows."""
    if earlier.is_complete and not later.is_complete:
        yield "incomplete definitions"
    for section, before in earlier.counts.items():
        after = later.counts[section]
        is_halved = after.total < before.total / 2 or after.unprovisioned < before.unprovisioned / 2
        # If the total has not dropped, rows have only moved into definitions.json.
        if is_halved and after.total < before.total:
            yield f"{section}: {after.total} instead of {before.total}"


def has_lost_most(before: int, after: int) -> bool:
    """Tell whether a purge between two backups with these numbers of messages has left the later one of little use."""
    return after < before / 2 and before - after >= LARGE_MESSAGES


def count_rows(contents: Inventory) -> dict[str, RowCount]:
    """Count the rows of each section in COUNTED.

    This leaves out the queues, exchanges and bindings that come and go with clients, and the exchange LANDMARK, which
    only marks that the cluster has had a task database.
    """
    provisioned = wanted_rows.history(contents.parameter(PARAMETER)).ever
    temporary = {
        (kind, row.get("vhost"), row.get("name"))
        for kind in ("queue", "exchange")
        for row in contents.rows(f"{kind}s")
        if is_temporary(row)
    }

    def is_counted(section: str, row: Row) -> bool:
        if section == "bindings":
            ends = (("exchange", row.get("source")), (row.get("destination_type"), row.get("destination")))
            return not any((kind, row.get("vhost"), name) in temporary for kind, name in ends)
        return not is_temporary(row) and row.get("name") != LANDMARK

    counts = {}
    for section in COUNTED:
        keys = {rows.key(section, row) for row in contents.rows(section) if is_counted(section, row)}
        counts[section] = RowCount(len(keys), len(keys - provisioned))
    return counts


def is_temporary(row: Row) -> bool:
    """Tell whether this queue or exchange comes and goes with its clients."""
    expires = bool(row.get("auto_delete")) or "x-expires" in (row.get("arguments") or {})
    return expires or row.get("durable") is False or row.get("name", "").startswith("amq.gen-")
