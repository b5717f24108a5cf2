"""Opens the backup file or the restore point that the arguments of `restore` name."""

import re
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from datetime import UTC, datetime
from functools import cache
from pathlib import Path

import click

from rmqcluster.backups.reading.site import BackupSite
from rmqcluster.backups.restoring import point_choice, replay_choice, sources
from rmqcluster.backups.restoring.message_restoring import RestoreOptions
from rmqcluster.backups.restoring.point_choice import WantedTime
from rmqcluster.backups.restoring.sources import RestoreSource
from rmqcluster.backups.storing.points.point_list import PointList
from rmqcluster.base.moments import parse_moment
from rmqcluster.cli.deployment import AnyDeployment
from rmqcluster.cli.maintain.backup_site import keys_of, points_of, site_of
from rmqcluster.cli.terminal import warn
from rmqcluster.deploy.backups.keys import BackupKeys, find_keys

_WITH_SECONDS = re.compile(r"\d:\d\d:\d\d")


@dataclass(frozen=True, slots=True)
class FoundBackup:
    source: RestoreSource
    keys: BackupKeys | None
    has_own_key: bool  # whether the keys are those of the cluster that the command acts on
    points: PointList | None = None  # from which it was chosen, unless it is a file


@dataclass(frozen=True, slots=True)
class WantedBackup:
    """The values of FILE, `--at`, `--from`, `--key`, `--hosts` and `--rehearse`."""

    file: Path | None = None
    at: str | None = None
    address: str | None = None
    key_file: Path | None = None
    hosts: str | None = None
    is_rehearsed: bool = False

    def __post_init__(self) -> None:
        if self.file is not None and (self.at, self.address) != (None, None):
            raise click.UsageError("--at and --from choose a restore point, so they take no FILE")

    @contextmanager
    def opened(self, deployment: AnyDeployment, only: str | None, options: RestoreOptions) -> Iterator[FoundBackup]:
        """Choose the backup for this part or these queues, and keep it open for the block.

        A cluster that takes over need not be running yet, and may want the points of its own successor.
        """
        time, choice = None, options.choice
        if self.at is not None:
            time = WantedTime(parse_moment(self.at, datetime.now(UTC)), bool(_WITH_SECONDS.search(self.at)))
        site = site_of(deployment)
        keys = keys_of(deployment, self.key_file) or find_keys(Path())
        own_keys = keys if self.key_file is None else deployment.backup_keys()
        has_own_key = keys is not None and own_keys is not None and keys.points == own_keys.points
        if self.file is not None:
            with sources.from_path(site, self.file, keys.points if keys else None, only, choice) as source:
                yield FoundBackup(source, keys, has_own_key)
            return
        with ExitStack() as stack:
            points = cache(lambda: stack.enter_context(points_of(deployment, keys, self.address)))
            if self.is_rehearsed:
                source = point_choice.for_rehearsal(points(), time)
            elif choice.is_everything:
                source = point_choice.whole(points(), time, only, choice.as_typed, None if options.takes_over else site)
            elif exact := self._exactly(site, options, time, points):
                yield FoundBackup(exact, keys, has_own_key)
                return
            else:
                source = point_choice.for_queues(site, points(), time, choice)
            yield FoundBackup(source, keys, has_own_key, points())

    def _exactly(
        self, site: BackupSite, options: RestoreOptions, time: WantedTime | None, points: Callable[[], PointList]
    ) -> RestoreSource | None:
        """Ask the replay log, unless the operator has chosen the backup, or several queues."""
        if self.address is not None or (time and not time.has_seconds) or len(set(options.choice.names)) != 1:
            return None
        return replay_choice.for_loss(site, options, time and time.moment, points, warn)
