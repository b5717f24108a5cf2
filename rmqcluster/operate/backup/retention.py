"""Decides which of the dated backups (*generations*) in a directory may be deleted. It touches no file.

A generation is deleted once `keep` later ones of the same cluster, among them the new one, can each take its place.
That means that they have not lost much of what it has (see `losses`). So the backups of a cluster that was emptied
replace each other, but not those from before the loss. The place of a backup with messages can be taken only by one
that has the messages of the same queues.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from itertools import islice
from pathlib import Path
from typing import NamedTuple

from rmqcluster.broker.definitions import rows, wanted_rows
from rmqcluster.broker.definitions.desired import PARAMETER
from rmqcluster.operate.backup.contents import COUNTED, Inventory, QueueName, Row
from rmqcluster.tasks.storage.schema import LANDMARK


class RowCount(NamedTuple):
    """The number of rows in one section of a backup."""

    total: int
    # The rows that do not come from provisioning. They are counted separately because an emptied cluster gets the
    # provisioned rows back, and those may be the majority.
    unprovisioned: int


@dataclass(frozen=True, slots=True)
class BackupGeneration:
    """The summary of a dated backup file that has passed its checks."""

    path: Path
    number: int  # gives the order of the backups; `at` cannot, since a clock may be set back
    at: datetime
    cluster_id: str  # "" if unknown
    is_complete: bool
    counts: Mapping[str, RowCount]  # by section
    tasks: int | None  # their number; None without a task database
    saved_queues: frozenset[QueueName] | None = None  # those whose messages it has; None if it has no messages
    omitted_queues: frozenset[QueueName] = frozenset()  # those whose messages it lacks, wholly or in part


@dataclass(frozen=True, slots=True)
class RetentionPlan:
    """The earlier generations that are deleted, or kept for a special reason. Each list has the newest first."""

    expired: list[BackupGeneration] = field(default_factory=list)  # to be deleted
    protected: list[BackupGeneration] = field(default_factory=list)  # the new backup cannot take their place
    foreign: list[BackupGeneration] = field(default_factory=list)  # not known to be of this cluster


def decide(new: BackupGeneration, earlier: Sequence[BackupGeneration], keep: int) -> RetentionPlan:
    """Decide which `earlier` generations expire now that `new` exists. `earlier` must have the newest first."""
    plan = RetentionPlan()
    kept = [new]
    for generation in earlier:
        successors = (later for later in kept if not losses(generation, later) and covers(later, generation))
        if not new.cluster_id or generation.cluster_id != new.cluster_id:
            plan.foreign.append(generation)
        elif losses(generation, new):
            plan.protected.append(generation)
            kept.append(generation)
        elif len(kept) >= keep and len(list(islice(successors, keep))) == keep:
            plan.expired.append(generation)
        else:
            kept.append(generation)
    return plan


def covers(later: BackupGeneration, earlier: BackupGeneration) -> bool:
    """Tell whether `later` has the messages of each queue that still exists and whose messages `earlier` has."""
    if earlier.saved_queues is None:
        return True
    return later.saved_queues is not None and later.omitted_queues.isdisjoint(earlier.saved_queues)


def losses(
    earlier: BackupGeneration, later: BackupGeneration, *, of_definitions: bool = True, of_tasks: bool = True
) -> list[str]:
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


def _lost_definitions(earlier: BackupGeneration, later: BackupGeneration) -> Iterator[str]:
    """Yield a reason if `later` has become incomplete, and one for each section that has lost most of its rows."""
    if earlier.is_complete and not later.is_complete:
        yield "incomplete definitions"
    for section, before in earlier.counts.items():
        after = later.counts[section]
        has_lost_most = after.total < before.total / 2 or after.unprovisioned < before.unprovisioned / 2
        # If the total has not dropped, rows have only moved into definitions.json.
        if has_lost_most and after.total < before.total:
            yield f"{section}: {after.total} instead of {before.total}"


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
        if _is_temporary(row)
    }

    def is_counted(section: str, row: Row) -> bool:
        if section == "bindings":
            ends = (("exchange", row.get("source")), (row.get("destination_type"), row.get("destination")))
            return not any((kind, row.get("vhost"), name) in temporary for kind, name in ends)
        return not _is_temporary(row) and row.get("name") != LANDMARK

    counts = {}
    for section in COUNTED:
        keys = {rows.key(section, row) for row in contents.rows(section) if is_counted(section, row)}
        counts[section] = RowCount(len(keys), len(keys - provisioned))
    return counts


def _is_temporary(row: Row) -> bool:
    expires = bool(row.get("auto_delete")) or "x-expires" in (row.get("arguments") or {})
    return expires or row.get("durable") is False or row.get("name", "").startswith("amq.gen-")
