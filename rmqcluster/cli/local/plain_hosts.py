"""The deployment for the cluster whose addresses are in the settings, and that rmqcluster has not deployed.

That stands for plain hosts, and also for a cluster as seen from inside one of its containers. If a setting such as
REDIS_URL chose it instead of this directory's stack, the target's `overriding` is that setting's name.
"""

import os
import shlex
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

from rmqcluster.access.broker_choice import members_cookie
from rmqcluster.base.commands import Command
from rmqcluster.base.config import backup_service, host_settings
from rmqcluster.base.config.container_setup import ContainerSetup
from rmqcluster.base.config.sources import Reader
from rmqcluster.broker.node.remote import Remote
from rmqcluster.cli import connecting, in_containers, validate
from rmqcluster.cli.app_environment import AppEnvironment
from rmqcluster.cli.deployment import refuse_options
from rmqcluster.cli.local import clients
from rmqcluster.cli.local.deployment import LocalDeployment
from rmqcluster.cli.log_lines import LogQuery
from rmqcluster.cli.named_cluster import running_command
from rmqcluster.cli.parts import POSTGRES, RABBITMQ, REDIS, is_tool_call
from rmqcluster.cli.terminal import ended_in_order, say
from rmqcluster.cli.validate import CheckResult
from rmqcluster.cluster.control import members
from rmqcluster.destinations.destination import BackupDestination
from rmqcluster.destinations.registry import configured_destination
from rmqcluster.destinations.storage import ReadableStorage
from rmqcluster.errors import (
    OperationRefused,
    RmqclusterError,
    WrongArgument,
)
from rmqcluster.operate.targets.local import HostsTarget

_STOP = "type on each host:  systemctl stop rmqcluster"
_INSTEAD_OF_SHELL = {
    RABBITMQ: "plain hosts have their own shells. On a member's host, type:  sudo rabbitmqctl cluster_status",
    REDIS: "the Redis of plain hosts is not run by rmqcluster. Use redis-cli with REDIS_URL or REDIS_HOST",
    POSTGRES: "the PostgreSQL of plain hosts is not run by rmqcluster. "
    "Use psql with RMQCLUSTER_DATABASE_URL or POSTGRES_HOST",
}


class PlainHosts(LocalDeployment[HostsTarget]):
    """Members that the operator starts and stops, with systemd, Compose or a stack file."""

    def advice(self, command: str) -> str:
        drain = Command('drain "$(hostname -s)" --wait')
        return {
            "build": "there is no image: install RabbitMQ, Erlang and rmqcluster on each host",
            "render": f"there is no stack file. For a member's unit, type:  {Command('systemd-unit')}",
            "up": "start each member with  systemctl enable --now rmqcluster  and apply edited definitions with  "
            f"{Command('provision')}",
            "scale": "set RMQCLUSTER_SIZE on the members that stay or join, and restart them one at a time. "
            f"After growing, type  {Command('rebalance --replicas')}  "
            f"and after shrinking,  {Command('retire HOST...')}",
            "restart": "type on one host after the other:  "
            f"{drain} && systemctl restart rmqcluster && {Command('wait --whole')}",
            "rotate": "change the secret in each member's settings, and restart the members one at a time. "
            f"For the Erlang cookie, first see:  {Command('switch-cookie --help')}",
            "app": f"install your code beside each worker, and see:  {Command('worker --help')}",
            "down": _STOP,
            "clean": f"{_STOP}  and then remove RabbitMQ's data directory, RABBITMQ_MNESIA_BASE",
            "kill": "type on the member's host:  systemctl kill --signal=SIGKILL rmqcluster",
            "start": "type on the member's host:  systemctl start rmqcluster",
            "debug": f"type:  {Command('doctor')}",
        }.get(command, "use the server's own client, such as redis-cli or psql")

    def refusal(self) -> RmqclusterError:
        self._refuse_inside_stack()
        command = running_command()
        instead = self.advice(command)
        if self.target.setup is not ContainerSetup.NONE:
            return WrongArgument(in_containers.advice(self.target.setup, command, instead))
        if self.target.overriding:
            return WrongArgument(
                f"{self.target.overriding} names a cluster outside the stack of this directory, and wins over it. "
                f"Nothing was done. For the stack, add --stack .\nOn plain hosts, {instead}"
            )
        return WrongArgument(
            f"`{command}` does not work on plain hosts, and no other cluster is named. Nothing was done.\n"
            f"On plain hosts, {instead}\n"
            "For a stack, type it in the stack's directory or add --stack DIR. For the demo, add --demo"
        )

    def member_names(self) -> list[str]:
        return list(members.known(self.target.session.store.snapshot()))

    def key_directory(self) -> Path | None:
        is_member = host_settings.settings_file(os.environ) == host_settings.HOST_FILE
        return host_settings.HOST_FILE.parent if is_member else None

    def backup_destination(self) -> BackupDestination | None:
        return configured_destination(Reader(os.environ, host_settings.settings_file(os.environ), lenient=True).values)

    def point_storages(self) -> list[ReadableStorage]:
        """Return only this host's local points, since no other host can be reached."""
        from rmqcluster.destinations.directory_storage import DirectoryStorage

        volume = Path(str(backup_service.VOLUME.default))
        return [DirectoryStorage(volume)] if self.key_directory() and volume.exists() else []

    def directory_for_init(self, typed: Path | None) -> Path:
        self._refuse_inside_stack()
        return super().directory_for_init(typed)

    def check(self, *, before_build: bool) -> CheckResult:
        refuse_options("a cluster without images", {"--before-build": "Leave it out, or name a stack with --stack"})
        self._note_overriding()
        # Redis comes first, because the other checks give up root.
        of_redis = validate.examine_redis(self.target.session)
        result = validate.examine_member()
        return replace(
            result, problems=[*result.problems, *of_redis.problems], warnings=[*result.warnings, *of_redis.warnings]
        )

    def haproxy(self, port_offset: int) -> int:
        self._note_overriding()
        self._refuse_inside_stack()
        return connecting.print_haproxy(clients.proxy_setup(self.target), port_offset)

    def environment(self) -> AppEnvironment:
        self._note_overriding()
        self._refuse_inside_stack()
        return clients.environment(self.target)

    def logs(self, query: LogQuery) -> int:
        instead = f"on plain hosts, each member's log is in its host's journal. There, type:  {_journalctl(query)}"
        raise OperationRefused(self._elsewhere("logs", instead))

    def shell(self, part: str, arguments: Sequence[str]) -> int:
        if not is_tool_call(part, arguments):
            raise WrongArgument(self._elsewhere(f"shell {part}", _INSTEAD_OF_SHELL[part]))
        settings = self.target.session.settings
        cookie = members_cookie(self.target.session)
        with ended_in_order():
            return Remote(settings, os.environ, [cookie]).attach(cookie, *arguments)

    def show(self, part: str) -> int:
        if part != RABBITMQ:
            raise WrongArgument(self._elsewhere(f"show {part}", _INSTEAD_OF_SHELL[part]))
        return self.show_brokers()

    def ui(self) -> int:
        return connecting.print_consoles(self.target, *clients.consoles(self.target))

    def _refuse_inside_stack(self) -> None:
        """Raise WrongArgument if this command runs inside one of a stack's containers."""
        if stack := self.target.enclosing_stack:
            raise WrongArgument(
                f"`{running_command()}` does not work inside stack {stack}. Nothing was done. Type it on a manager"
            )

    def _note_overriding(self) -> None:
        """Say if a setting chose plain hosts over this directory's stack, lest a result be taken for the stack's."""
        if overriding := self.target.overriding:
            say(f"note: {overriding} wins over this directory's stack. For the stack, add --stack .", err=True)

    def _elsewhere(self, words: str, instead: str) -> str:
        """Return where to type a command that only looks, such as "shell redis". `instead` is for plain hosts."""
        target = self.target
        if stack := target.enclosing_stack:
            return f"this shell is inside stack {stack}. On a manager, type:  rmqcluster --stack {stack} {words}"
        if target.setup is not ContainerSetup.NONE:
            return in_containers.advice(target.setup, words.partition(" ")[0], instead)
        if target.overriding:
            return (
                f"{target.overriding} names a cluster outside the stack, and wins over the directory. "
                f"For the stack, type:  {Command(f'--stack . {words}')}\n{instead}"
            )
        return instead


def _journalctl(query: LogQuery) -> str:
    """Return the journalctl command that comes closest to this query."""
    argv = ["journalctl", "-u", "rmqcluster"]
    argv += ["--lines", str(query.lines)] if query.lines else []
    argv += ["--since", f"{query.since:%Y-%m-%d %H:%M:%S} UTC"] if query.since else []
    argv += ["--follow"] if query.follow else []
    argv += ["--output", "json"] if query.as_json else []
    return shlex.join(argv)
