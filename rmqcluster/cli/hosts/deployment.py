"""The deployment for hosts that `up` deploys over ssh."""

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from rmqcluster.base.commands import UP, Command
from rmqcluster.base.config import table
from rmqcluster.cli import rollout, routes
from rmqcluster.cli.app_environment import AppEnvironment
from rmqcluster.cli.deployment import ClusterDeployment, refuse_options
from rmqcluster.cli.hosts import changes, clients, logs, points
from rmqcluster.cli.log_lines import LogQuery
from rmqcluster.cli.named_cluster import running_command
from rmqcluster.cli.rollout import AppOptions, PlanOptions
from rmqcluster.cli.runner import RunOptions
from rmqcluster.cli.validate import CheckResult
from rmqcluster.deploy.backups import sealing
from rmqcluster.deploy.backups.keys import BackupKeys
from rmqcluster.deploy.backups.service_setup import destination_of
from rmqcluster.deploy.hosts import layout
from rmqcluster.deploy.hosts.backups import saved_files
from rmqcluster.deploy.swarm.project import gitignore
from rmqcluster.destinations.destination import BackupDestination
from rmqcluster.destinations.directory import DirectoryDestination
from rmqcluster.destinations.storage import ReadableStorage
from rmqcluster.errors import (
    RmqclusterError,
)
from rmqcluster.operate.targets.over_ssh import SshTarget


class SshHosts(ClusterDeployment[SshTarget]):
    """The hosts that the `.env` in the current directory names."""

    def advice(self, command: str) -> str:
        return {
            "app": routes.NO_TASKS_ON_HOSTS,
            "postgres-create-db": routes.NO_TASKS_ON_HOSTS,
            "postgres-drop-db": routes.NO_TASKS_ON_HOSTS,
            "build": f"They need no image. Type:  {UP}",
            "render": f"They have no stack file. Type:  {Command('up --plan')}",
            "start": f"Type:  {UP}",
            "kill": "Type on the member's host:  systemctl kill --signal=SIGKILL rmqcluster",
            "debug": f"Type:  {Command('doctor')}",
            "redis-flush": "Use redis-cli on the host of Redis",
        }.get(command, routes.ON_A_HOST)

    def refusal(self) -> RmqclusterError:
        return routes.not_over_ssh(self.advice(running_command()))

    def task_database(self) -> str:
        return "`up` runs no task database on hosts"

    def key_directory(self) -> Path:
        return self.target.directory

    def sealed_directory(self, keys: BackupKeys) -> bytes:
        return sealing.seal(saved_files(self.target.project, keys), keys)

    def backup_destination(self) -> BackupDestination | None:
        destination = self._destination()
        return None if isinstance(destination, DirectoryDestination) else destination

    def point_storages(self) -> list[ReadableStorage]:
        destination = self._destination()
        directories = [str(destination)] if isinstance(destination, DirectoryDestination) else []
        return points.storages(self.target.fleet(), directories, self.backup_keys())

    def _destination(self) -> BackupDestination | None:
        return destination_of(self.target.directory, self.target.project.variables)

    def keep_from_git(self, backup: Path) -> list[str]:
        return list(gitignore.protect(self.target.directory, {}, [backup]))

    def check(self, *, before_build: bool) -> CheckResult:
        refuse_options("a cluster without images", {"--before-build": "Leave it out"})
        return changes.check(self.target)

    def haproxy(self, port_offset: int) -> int:
        return routes.forward_to_host(self.target)

    def environment(self) -> AppEnvironment:
        return clients.environment(self.target.project)

    def up(self, options: PlanOptions, shape: Mapping[str, Any]) -> int:
        advice_by_option = {
            "--nodes": f"Type:  {Command('scale N')}",
            "--tasks": "`up` runs no schedulers or workers there",
            "--rabbitmq": f"Upgrade the package on all hosts, then type:  {UP}",
            "--tls": f"Set TLS in .env, then type:  {UP}",
            "--quorum-vhosts": f"Set {table.QUORUM_VHOSTS.name} in .env, then type:  {UP}",
            "--abandon-database": "`up` runs no PostgreSQL there",
            "--reclaim-volumes": f"Each host has the secrets in {layout.HOME / layout.ENV}",
        }
        refuse_options("hosts", advice_by_option)
        return changes.up(self.target, options, {})

    def scale(self, size: str, options: PlanOptions) -> int:
        """Make the first `size` of the listed hosts the members."""
        return changes.up(self.target, options, {table.SIZE.name: str(rollout.size_of(size))})

    def restart(self, options: PlanOptions) -> int:
        return changes.restart(self.target, options)

    def rotate(self, names: tuple[str, ...], options: PlanOptions, *, everything: bool) -> int:
        return changes.rotate(self.target, names, options, everything=everything)

    def dev(self, application: AppOptions) -> None:
        raise routes.not_over_ssh(routes.NO_TASKS_ON_HOSTS)

    def down(self, options: RunOptions) -> int:
        return changes.down(self.target, options)

    def clean(self, typed_name: str | None, options: RunOptions) -> int:
        return changes.clean(self.target, typed_name, options)

    def logs(self, query: LogQuery) -> int:
        return logs.show(self.target.fleet(), query)

    def shell(self, part: str, arguments: Sequence[str]) -> int:
        return routes.forward_to_host(self.target)
