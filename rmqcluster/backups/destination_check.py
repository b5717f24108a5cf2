"""Tries a destination and its login, so that `up` finds a mistake at once.

As a program, it tries those in its environment, and exits with the reason if they do not work. That shows whether the
service reaches the destination from its own container.
"""

import os
import sys
from collections.abc import Sequence
from contextlib import closing
from dataclasses import replace
from typing import NamedTuple

from rmqcluster.backups.storing.points import objects
from rmqcluster.backups.storing.points.packs import PACK_BYTES
from rmqcluster.backups.storing.points.repository import Repository
from rmqcluster.base.amounts import size_in_words
from rmqcluster.base.config.sources import Reader
from rmqcluster.deploy.backups.cluster_files import STANDBY_MARK
from rmqcluster.deploy.backups.keys import BackupKey
from rmqcluster.deploy.backups.service_setup import BackupSetup
from rmqcluster.deploy.rollout.model import RolloutPlan
from rmqcluster.destinations.destination import BackupDestination
from rmqcluster.destinations.registry import configured_destination, open_storage, with_secrets
from rmqcluster.destinations.storage import UNFINISHED, Storage, StorageFailed, temporary_name
from rmqcluster.errors import OperationRefused, RmqclusterError

MODULE = "rmqcluster.backups.destination_check"
PATIENCE_SECONDS = 10.0
LITTLE_ROOM_BYTES = 2**30


class DestinationFindings(NamedTuple):
    has_points: bool
    warnings: Sequence[str] = ()


def try_out(destination: BackupDestination, key: BackupKey, *, only_plan: bool) -> DestinationFindings:
    """Read from the destination and, without `only_plan`, try all that the writer of points relies on.

    Raises OperationRefused if that fails, or if its points have another key.
    """
    try:
        with closing(open_storage(destination, patience_seconds=PATIENCE_SECONDS)) as storage:
            has_points = Repository(storage, key).newest() is not None
            if only_plan:
                return DestinationFindings(has_points)
            try:
                _try_writing(storage)
            except StorageFailed:
                if not has_points:
                    raise
                _try_writing(storage)  # A service that works there may just have discarded our files as unfinished.
            return DestinationFindings(has_points, [*storage.cautions(), *_little_room(storage)])
    except RmqclusterError as error:
        raise OperationRefused(f"restore points cannot go to BACKUP_TO: {str(error).removesuffix('.')}") from error


def _try_writing(storage: Storage) -> None:
    """Raises StorageFailed. The large object comes last, so that it does not stay where nothing can be deleted."""
    name, first = temporary_name("trial"), b"rmqcluster up has tried this destination\n"
    is_exclusive = storage.put_if_absent(name, first) and not storage.put_if_absent(name, b"and has overwritten this")
    is_exclusive = is_exclusive and storage.get(name) == first
    storage.delete(name)
    if not is_exclusive:
        raise StorageFailed(
            f"{storage} does not keep an object that must not be overwritten, so two writers could damage each other's "
            "points. Update that server, or choose another"
        )
    if name in storage.list(UNFINISHED):
        raise StorageFailed(f"{storage} still lists {name} after deleting it, so no point could expire. Allow deleting")
    storage.put(name, os.urandom(PACK_BYTES))
    storage.delete(name)


def _little_room(storage: Storage) -> list[str]:
    spare_bytes = storage.spare_bytes()
    if spare_bytes is None or spare_bytes >= LITTLE_ROOM_BYTES:
        return []
    return [f"{storage} has only {size_in_words(spare_bytes)} free, and points stop once it is full. Make room there"]


def checked(plan: RolloutPlan, setup: BackupSetup, *, only_plan: bool, is_blank: bool, is_stopped: bool) -> RolloutPlan:
    """Add a refusal to the plan unless the destination can be read and written, and has no points of another key.

    Call it only for a destination, login or key that the service does not run with yet, so that an outage of the
    storage holds up no other change. With `only_plan`, nothing is written. `is_blank` says that the cluster is new, and
    `is_stopped` that it has data but does not run. Such a cluster has to start, so it only gets a warning.
    """
    if setup.destination is None:
        return plan
    try:
        has_points, warnings = try_out(setup.destination, setup.keys.points, only_plan=only_plan)
    except OperationRefused as problem:
        if is_stopped and not setup.is_key_new:
            return replace(plan, warnings=(*plan.warnings, str(problem)))
        return replace(plan, refusals=(*plan.refusals, f"{problem}. To go on without them, set BACKUP=0 in .env"))
    if has_points and is_blank and not (setup.directory / STANDBY_MARK).exists():
        warning = (
            f"{setup.destination} has the points of an earlier cluster, and gets no others until this one is restored "
            "from them. To begin again instead, give another BACKUP_TO"
        )
        warnings = [*warnings, warning]
    return replace(plan, warnings=(*plan.warnings, *warnings))


def main() -> str | None:
    """Read from the destination in this process's environment, and return why that has failed, or None."""
    settings = with_secrets(Reader(os.environ, None, lenient=False))
    try:
        if destination := configured_destination(settings):
            with closing(open_storage(destination, patience_seconds=PATIENCE_SECONDS)) as storage:
                storage.get(objects.LABEL)
    except RmqclusterError as error:
        return str(error)
    return None


if __name__ == "__main__":
    sys.exit(main())
