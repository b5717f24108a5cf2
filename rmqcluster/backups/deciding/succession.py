"""Decides whether a cluster may go on with the backups of another, which may still be running. Pure.

A restore does not show that the backup's cluster is gone, since it may make a copy. So only a *takeover*, which the
operator asks for, lets a cluster write to that one's destination or start its shovels. A takeover holds once: a cluster
that has been replaced in turn needs a new one.

A local volume, and a file or directory that the operator names, go on after any restore from them.
"""

from collections.abc import Collection, Sequence
from typing import NamedTuple

from rmqcluster.backups.model.contents import BACKUP_PARAMETER, Inventory, is_unfinished
from rmqcluster.backups.model.summary import Pin, PointSummary
from rmqcluster.cluster.core.points import Obstacle, ObstacleKind


class Takeover(NamedTuple):
    of: str  # the id of the cluster that is replaced
    token: str  # The service notes it with each point, and so uses it up.


def takeover(inventory: Inventory) -> Takeover | None:
    """Return the last takeover that this cluster was asked for."""
    row = inventory.parameter(BACKUP_PARAMETER).get("takeover")
    return Takeover(str(row[0]), str(row[1])) if isinstance(row, list) and len(row) == 2 else None


def is_copy(inventory: Inventory, cluster_id: str) -> bool:
    """Tell whether restoring a backup of this cluster id would make a copy, which must leave that cluster alone."""
    taken = takeover(inventory)
    return cluster_id not in inventory.own_ids and not (taken and taken.of == cluster_id)


def continues(inventory: Inventory, cluster_ids: Collection[str]) -> bool:
    """Tell whether this cluster's backup file may succeed the files of the clusters with these ids.

    It may if it is one of them, if it was restored from one, or if no id is known. After a disaster, cron may run
    before the operator restores, and must not replace the good backup with that of an empty cluster.
    """
    own_ids = (*inventory.own_ids, inventory.parameter(BACKUP_PARAMETER).get("continues"))
    return not any(cluster_ids) or any(cluster_id in own_ids for cluster_id in cluster_ids if cluster_id)


def obstacle(
    inventory: Inventory,
    points: Sequence[PointSummary],
    *,
    is_local: bool,
    used_token: str,
    founder: str = "",
    holder: str | None = None,
) -> Obstacle | None:
    """Return why this cluster must neither add to these points nor expire them, or None if it may.

    Where no point can be read, the cluster with the id `founder` counts as the writer. Where sites have written
    terms, their `holder` does; see `terms.py`.
    """
    if not inventory.cluster_id:
        return Obstacle(ObstacleKind.BLANK)
    if is_unfinished(inventory):
        return Obstacle(ObstacleKind.RESTORING)
    writers = [point.cluster_id for point in points] or ([founder] if founder else [])
    writers += [] if holder is None else [holder]
    if not writers or writers[-1] in inventory.own_ids:
        return None
    record, taken = inventory.parameter(BACKUP_PARAMETER), takeover(inventory)
    replaced = [record.get("continues"), record.get("abandoned")] if is_local else []
    if taken and (is_local or taken.token != used_token):
        replaced.append(taken.of)
    if any(cluster_id in writers for cluster_id in replaced):
        return None
    return Obstacle(ObstacleKind.FOREIGN, f"cluster {writers[-1][:8]}" if writers[-1] else "it has handed over")


def pins(inventory: Inventory, points: Sequence[PointSummary]) -> list[Pin]:
    """Return a pin for the last of these points if it is another cluster's, which can no longer pin it after a loss."""
    foreign = (point for point in points[-1:] if point.cluster_id not in inventory.own_ids)
    return [Pin(point.number, "before another cluster took over", point.messages) for point in foreign]
