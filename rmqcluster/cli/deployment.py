"""The interface through which a command acts on a cluster, whichever way that was deployed.

Each kind of deployment is one subclass of `ClusterDeployment`, which a row of `KINDS` in `session.py` names.
"""

from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, Generic, TypeVar

import click
from click.core import ParameterSource

from rmqcluster.backups.model.backup import Backup
from rmqcluster.backups.reading.database import TaskDatabase
from rmqcluster.base.commands import DemoCommand
from rmqcluster.cli.app_environment import AppEnvironment
from rmqcluster.cli.log_lines import LogQuery
from rmqcluster.cli.named_cluster import running_command
from rmqcluster.cli.rollout import AppOptions, PlanOptions
from rmqcluster.cli.runner import RunOptions
from rmqcluster.cli.validate import CheckResult
from rmqcluster.deploy.backups.cluster_files import ClusterFiles
from rmqcluster.deploy.backups.keys import BackupKeys, find_keys
from rmqcluster.destinations.destination import BackupDestination
from rmqcluster.destinations.storage import ReadableStorage
from rmqcluster.errors import RmqclusterError, WrongArgument
from rmqcluster.operate.targets.base import ClusterTarget

Target = TypeVar("Target", bound=ClusterTarget)


class ClusterDeployment(ABC, Generic[Target]):
    """What the commands do to one kind of cluster.

    Most methods do the work of the command of their name, and return its exit code if that can vary. By default they
    refuse, with the `advice` for that command.
    """

    encrypts_backup_files = True  # whether a manual backup gets the cluster's key, if there is one

    def __init__(self, target: Target) -> None:
        self.target = target

    @abstractmethod
    def advice(self, command: str) -> str:
        """Say what to do instead of a command that this kind of cluster does not support."""

    def refusal(self) -> RmqclusterError:
        """Return the error for the running command, which this kind of cluster does not support."""
        command = running_command()
        return WrongArgument(
            f"`{command}` does not work on {self.target.name}. Nothing was done. {self.advice(command)}"
        )

    def member_names(self) -> list[str]:
        """Return the members' full node names, if they can be found quickly enough for shell completion."""
        return []

    def queue_names(self) -> list[tuple[str, str]]:
        """Return each queue's virtual host and name, if they can be found quickly enough for shell completion."""
        return []

    def task_database(self) -> TaskDatabase | str:
        """Return the task database for a backup or restore, or the reason why there is none."""
        return f"{self.target.name} has no task database"

    def key_directory(self) -> Path | None:
        """Return the directory in which the key of the cluster's backups belongs, or None if this host has none."""
        return None

    def backup_keys(self) -> BackupKeys | None:
        """Return the keys of the cluster's backups, or None if this host has none. Raises ConfigurationError."""
        directory = self.key_directory()
        return None if directory is None else find_keys(directory)

    def sealed_directory(self, keys: BackupKeys) -> bytes | None:
        """Return the cluster's directory as it is now, sealed with these keys, or None if it has no such directory."""
        return None

    def backup_destination(self) -> BackupDestination | None:
        """Return the destination in BACKUP_TO, if there is one that this host can open. Raises ConfigurationError."""
        return None

    def point_storages(self) -> list[ReadableStorage]:
        """Return the storages on the cluster's own hosts that may have restore points, such as local volumes.

        Include those of hosts that are away: a storage that fails when it is read is named in a warning. The caller
        closes them.
        """
        return []

    def keep_from_git(self, backup: Path) -> list[str]:
        """Make the `.gitignore` of the cluster's directory cover a backup, and return the lines that report it."""
        return []

    def directory_for_init(self, typed: Path | None) -> Path:
        """Return the directory into which `init` writes. `typed` is its argument DIR, if that was given."""
        return typed or Path()

    def build(self) -> int:
        raise self.refusal()

    def check(self, *, before_build: bool) -> CheckResult:
        raise self.refusal()

    def render(self) -> None:
        raise self.refusal()

    def haproxy(self, port_offset: int) -> int:
        raise self.refusal()

    def environment(self) -> AppEnvironment:
        """Return an application's settings for `env`, and say which ones are left out."""
        raise self.refusal()

    def up(self, options: PlanOptions, shape: Mapping[str, Any]) -> int:
        """Start the cluster, or roll out what has changed. `shape` has the values of options such as `--nodes`."""
        raise self.refusal()

    def found_standby(self, backup: Backup, saved: ClusterFiles, keys: BackupKeys, options: RunOptions) -> None:
        """Create this cluster as the standby of a backup's. A stack and hosts get theirs from the saved directory."""
        raise self.refusal()

    def scale(self, size: str, options: PlanOptions) -> int:
        raise self.refusal()

    def restart(self, options: PlanOptions) -> int:
        raise self.refusal()

    def rotate(self, names: tuple[str, ...], options: PlanOptions, *, everything: bool) -> int:
        raise self.refusal()

    def app(self, application: AppOptions, *, yes: bool) -> int:
        raise self.refusal()

    def dev(self, application: AppOptions) -> None:
        raise WrongArgument(
            "`dev` works only on the demo: elsewhere it would run real tasks on unfinished code. Nothing was done. "
            f"Type:  {DemoCommand('dev')}"
        )

    def down(self, options: RunOptions) -> int:
        raise self.refusal()

    def clean(self, typed_name: str | None, options: RunOptions) -> int:
        raise self.refusal()

    def kill(self, node: str) -> None:
        raise self.refusal()

    def start(self, node: str) -> None:
        raise self.refusal()

    def logs(self, query: LogQuery) -> int:
        raise self.refusal()

    def shell(self, part: str, arguments: Sequence[str]) -> int:
        raise self.refusal()

    def show(self, part: str) -> int:
        raise self.refusal()

    def ui(self) -> int:
        raise self.refusal()

    def debug(self) -> None:
        raise self.refusal()

    def flush_redis(self, *, yes: bool) -> int:
        raise self.refusal()

    def create_database(self, name: str) -> int:
        raise self.refusal()

    def drop_database(self, name: str, *, yes: bool) -> int:
        raise self.refusal()


AnyDeployment = ClusterDeployment[Any]


def refuse_options(kind: str, instead: Mapping[str, str]) -> None:
    """Raise WrongArgument if one of the options in `instead` was typed. That maps each option to its advice.

    `kind` describes the cluster in the message. A value from an environment variable is not refused, because it may be
    meant for something else.
    """
    context = click.get_current_context()
    for option in context.command.params:
        is_typed = context.get_parameter_source(str(option.name)) is ParameterSource.COMMANDLINE
        if is_typed and (advice := instead.get(option.opts[0])):
            spellings = "/".join([*option.opts, *option.secondary_opts])
            raise WrongArgument(f"{spellings} is not for {kind}. Nothing was done. {advice}")
