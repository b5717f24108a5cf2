"""Manages a directory of dated backups, called *generations*: lists them, prunes them, and picks one to restore.

The directory has no index. Its files are its whole state, so they may be copied or moved.
"""

import os
import re
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass, replace
from datetime import datetime
from pathlib import Path

from rmqcluster.backups.deciding import rescues, retention
from rmqcluster.backups.deciding.retention import BackupGeneration, RetentionPlan
from rmqcluster.backups.storing.files import archive
from rmqcluster.backups.storing.files.archive import LockedBackup, UnusableBackup
from rmqcluster.base.atomic import sync_directory
from rmqcluster.base.commands import shell_word
from rmqcluster.deploy.backups.keys import BackupKey
from rmqcluster.errors import CommandFailed, OperationRefused

STEM = "rmqcluster"
_NAME = re.compile(rf"{STEM}-[0-9]{{8}}T[0-9]{{6}}Z-(?P<number>[0-9]+)(?P<incomplete>\.incomplete)?\.zip")


@dataclass(frozen=True, slots=True)
class UnreadableGeneration:
    """A file that is named like a generation, but fails its checks."""

    path: Path
    number: int
    problem: str
    locked_for: str | None = None  # the id of its cluster, if all that is wrong is that its key is not here


@dataclass(frozen=True, slots=True)
class BackupDirectory:
    """The backups that were found in a directory. Both lists have the newest first."""

    path: Path
    generations: list[BackupGeneration]
    unreadable: list[UnreadableGeneration]
    next_number: int
    key: BackupKey | None  # with which they were opened

    def next_path(self, at: datetime, *, is_complete: bool) -> Path:
        """Return the path for a new backup that is taken at this time."""
        return self.path / f"{STEM}-{at:%Y%m%dT%H%M%SZ}-{self.next_number}{'' if is_complete else '.incomplete'}.zip"


@dataclass(frozen=True, slots=True)
class Pruned:
    """The result of pruning a directory after the backup `new` was added."""

    new: BackupGeneration
    plan: RetentionPlan
    unreadable: list[UnreadableGeneration]
    undeleted: dict[Path, str]  # the expired files that could not be deleted, each with the reason

    @property
    def deleted(self) -> list[Path]:
        return [generation.path for generation in self.plan.expired if generation.path not in self.undeleted]


def create(path: Path) -> None:
    """Create the directory if it is missing.

    Its parent is never created, since that may be missing only because a disk is not mounted.
    """
    try:
        if not path.is_dir():
            path.mkdir(0o700, exist_ok=True)
            sync_directory(path.parent)
    except FileExistsError as error:
        raise _refusal(f"--keep needs a directory, and {path} is not one. Choose another name") from error
    except FileNotFoundError as error:
        advice = f"Mount its disk, or type:  mkdir -p {shell_word(str(path.absolute().parent))}"
        raise CommandFailed(f"the directory {path} cannot be created: {error.strerror}. {advice}") from error
    except OSError as error:
        raise CommandFailed(f"the directory {path} cannot be created: {error.strerror}") from error


def read(path: Path, key: BackupKey | None) -> BackupDirectory:
    """List the generations in the directory, ignoring symbolic links.

    Every file is verified, so that a damaged one never counts among the backups that are kept.
    """
    try:
        matches = [match for file in path.iterdir() if (match := _NAME.fullmatch(file.name))]
        links = {match[0] for match in matches if (path / match[0]).is_symlink()}
    except OSError as error:
        raise _refusal(f"{path} cannot be read: {error.strerror}") from error
    names = sorted(((int(match["number"]), match[0], not match["incomplete"]) for match in matches), reverse=True)
    generations = []
    unreadable = []
    for number, name, is_complete in names:
        file = path / name
        try:
            if name not in links:
                generations.append(_generation(file, number, key, is_complete=is_complete))
        except UnusableBackup as error:
            if os.path.lexists(file):  # A file that has vanished was just deleted by the previous run.
                locked_for = error.cluster_id if isinstance(error, LockedBackup) else None
                unreadable.append(UnreadableGeneration(file, number, error.problem, locked_for))
    return BackupDirectory(path, generations, unreadable, max((number for number, _, _ in names), default=0) + 1, key)


def prune(
    before: BackupDirectory, written: Path, keep: int, needed: Collection[float] = (), *, is_complete: bool
) -> Pruned:
    """Verify the new backup `written` as a restore would, and then delete the generations that have expired.

    `before` is the directory as it was without the new backup. This needs no lock, because it deletes only files that
    were there before, and only in favour of later ones. For `needed`, see `retention.decide`.
    """
    try:
        new = _generation(written, before.next_number, before.key, is_complete=is_complete)
    except UnusableBackup as error:
        raise CommandFailed(f"the new backup is unusable, so no earlier one was deleted: {error.problem}") from error
    plan = retention.decide(new, before.generations, keep, needed)
    undeleted = {}
    for generation in reversed(plan.expired):
        try:
            generation.path.unlink(missing_ok=True)
        except OSError as error:
            undeleted[generation.path] = str(error.strerror)
    return Pruned(new, plan, before.unreadable, undeleted)


def newest(
    backups: BackupDirectory, running_id: Callable[[], str], *, of_definitions: bool, of_tasks: bool, of_messages: bool
) -> Path:
    """Return the path of the generation to restore, unless only some queues are chosen.

    `running_id` returns the running cluster's id, and is called only if the directory has backups of several clusters.
    `of_definitions`, `of_tasks` and `of_messages` say which parts will be restored. For messages alone, only the
    backups that have some count.

    Raises OperationRefused, naming the candidates, if only the operator can choose.
    """
    if of_messages and not of_definitions:
        backups = with_messages(backups)
    latest, *earlier = in_order(backups, running_id)
    for generation in earlier:
        if lost := retention.losses(generation, latest, of_definitions=of_definitions, of_tasks=of_tasks):
            raise _undecided(f"the newest backup, {latest.path}, has less than {generation.path} ({', '.join(lost)})")
    if of_messages:
        _check_messages(latest, earlier)
    return latest.path


def _check_messages(latest: BackupGeneration, earlier: Sequence[BackupGeneration]) -> None:
    """Refuse the newest backup if it has failed to read messages, or if a purge before it has removed most."""
    previous = next((other for other in earlier if any(queue.is_saved for queue in other.index or ())), None)
    if previous and not retention.covers(latest, previous):
        raise _undecided(
            f"the newest backup, {latest.path}, lacks messages that {previous.path} has. You can restore the "
            "first, and then the second with --only messages"
        )
    found = rescues.find([each.candidate for each in reversed(earlier) if each.index is not None], latest.candidate)
    before_losses = {rescue.to_keep for rescue in found if rescue.loss}
    for generation in earlier:
        if generation.candidate in before_losses and retention.has_lost_most(generation.messages, latest.messages):
            raise _undecided(
                f"the newest backup, {latest.path}, has {latest.messages:,} messages. {generation.path} is from before "
                f"a purge or a deletion, and has {generation.messages:,}"
            )


def in_order(backups: BackupDirectory, running_id: Callable[[], str]) -> list[BackupGeneration]:
    """Return the generations among which a restore chooses, the newest first.

    Raises OperationRefused if there is none, or if it is not clear which is the newest.
    """
    latest, *earlier = _of_one_cluster(backups, running_id)
    if backups.unreadable and backups.unreadable[0].number >= latest.number:
        raise _undecided(f"{backups.unreadable[0].problem}. The newest readable backup is {latest.path}")
    for generation in earlier:
        if generation.at > latest.at:  # A clock was set back, or two directories were merged.
            raise _undecided(f"{latest.path} has the highest number, but {generation.path} has a later date")
    return [latest, *earlier]


def with_messages(backups: BackupDirectory) -> BackupDirectory:
    """Return the directory without the generations that have read no queue's messages."""
    generations = [other for other in backups.generations if any(queue.is_saved for queue in other.index or ())]
    if backups.generations and not generations:
        raise _refusal(f"no backup in {backups.path} has messages")
    return replace(backups, generations=generations)


def _of_one_cluster(backups: BackupDirectory, running_id: Callable[[], str]) -> list[BackupGeneration]:
    """Return the generations of the only cluster in the directory or, if there are several, of the running one."""
    by_cluster: dict[str, list[BackupGeneration]] = {}
    for generation in backups.generations:
        by_cluster.setdefault(generation.cluster_id, []).append(generation)
    if not by_cluster and backups.unreadable:
        raise _refusal(f"{backups.path} has no readable backup: {backups.unreadable[0].problem}")
    if not by_cluster:
        raise _undecided(f"{backups.path} has no backups named {STEM}-DATE-NUMBER.zip")
    if len(by_cluster) == 1:
        return backups.generations
    if own_generations := by_cluster.get(running_id()):
        return own_generations
    names = ", ".join(str(generations[0].path) for generations in by_cluster.values())
    raise _undecided(f"{backups.path} has backups of several clusters. Their newest are {names}")


def _generation(file: Path, number: int, key: BackupKey | None, *, is_complete: bool) -> BackupGeneration:
    """Verify the file, and return its summary. Raises UnusableBackup."""
    with archive.opened(file, key) as saved:
        manifest = saved.manifest
        counts = retention.count_rows(saved.contents)
    tasks = manifest.database.tasks if manifest.database else None
    generation = BackupGeneration(file, number, manifest.at, manifest.cluster_id, is_complete, counts, tasks)
    return replace(generation, index=saved.saved_queues, loss_record=saved.loss_record)


def _undecided(reason: str) -> OperationRefused:
    """Return the refusal that asks the operator to choose the file."""
    return _refusal(f"{reason}. Name the file to restore")


def _refusal(reason: str) -> OperationRefused:
    return OperationRefused(f"refused, nothing was changed: {reason}")
