"""The mark of an unfinished restore, which the brokers hold from a whole restore's first change until its end.

A half-restored cluster must not be taken for the real one, so no restore point is written or expired while it is set.
"""

from typing import TYPE_CHECKING

from rmqcluster.backups.model.contents import RESTORE_PARAMETER

if TYPE_CHECKING:
    from rmqcluster.backups.reading.site import BackupSite


def put(site: "BackupSite", cluster_id: str, at: int) -> None:
    """Mark the cluster as being restored from the backup that was taken of `cluster_id` at this Unix time."""
    _store(site, {"of": cluster_id, "at": at})


def clear(site: "BackupSite") -> None:
    """Remove the mark, because the restore has ended or the operator has given it up."""
    _store(site, {})


def _store(site: "BackupSite", value: dict[str, object]) -> None:
    site.ask("declare", {"global_parameters": [{"name": RESTORE_PARAMETER, "value": value}]})
