"""Decides which generations of a backup may be deleted. Pure.

One is deleted when N later ones of the same cluster can each take its place. So the backups of an emptied cluster
replace each other, and never those from before the loss.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from itertools import islice
from pathlib import Path
from typing import NamedTuple

from rmqcluster.broker.definitions import rows, wanted_rows
from rmqcluster.broker.definitions.desired import PARAMETER
from rmqcluster.operate.backup.contents import COUNTED, Inventory, Row
from rmqcluster.tasks.storage.schema import LANDMARK


class RowCount(NamedTuple):
    total: int
    unprovisioned: int  # counted apart: an emptied cluster gets the others back, and they may be the majority


@dataclass(frozen=True, slots=True)
class BackupGeneration:
    """A dated file that has passed its checks."""

    path: Path
    number: int  # gives the order, as a clock may be set back
    at: datetime
    cluster_id: str  # "" if unknown
    is_complete: bool
    counts: Mapping[str, RowCount]  # by section
    tasks: int | None  # None without a task database


@dataclass(frozen=True, slots=True)
class RetentionPlan:
    """Each list begins with its newest."""

    expired: list[BackupGeneration] = field(default_factory=list)
    protected: list[BackupGeneration] = field(default_factory=list)  # the new backup cannot take their place
    foreign: list[BackupGeneration] = field(default_factory=list)  # not known to be of this cluster


def decide(new: BackupGeneration, earlier: Sequence[BackupGeneration], keep: int) -> RetentionPlan:
    """`earlier` begins with its newest."""
    plan, kept = RetentionPlan(), [new]
    for generation in earlier:
        successors = (later for later in kept if not losses(generation, later))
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


def losses(
    earlier: BackupGeneration, later: BackupGeneration, *, of_definitions: bool = True, of_tasks: bool = True
) -> list[str]:
    """Why `later` cannot take the place of `earlier`; empty if it can."""
    reasons = list(_lost_definitions(earlier, later)) if of_definitions else []
    if of_tasks and earlier.tasks is not None and later.tasks is None:
        reasons.append("no task database")
    if of_tasks and earlier.tasks and later.tasks == 0:  # any smaller fall is normal, as old tasks expire
        reasons.append(f"tasks: 0 instead of {earlier.tasks}")
    return reasons


def _lost_definitions(earlier: BackupGeneration, later: BackupGeneration) -> Iterator[str]:
    if earlier.is_complete and not later.is_complete:
        yield "incomplete definitions"
    for section, before in earlier.counts.items():
        after = later.counts[section]
        has_lost_most = after.total < before.total / 2 or after.unprovisioned < before.unprovisioned / 2
        if has_lost_most and after.total < before.total:  # otherwise rows have only moved into definitions.json
            yield f"{section}: {after.total} instead of {before.total}"


def count_rows(contents: Inventory) -> dict[str, RowCount]:
    """Leaves out what comes and goes with clients."""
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
