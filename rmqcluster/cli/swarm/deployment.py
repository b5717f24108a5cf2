"""The deployment for a stack on Docker Swarm."""

import os
from collections.abc import Mapping, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

import click

from rmqcluster.backups.reading import site
from rmqcluster.backups.reading.database import TaskDatabase
from rmqcluster.base.commands import BUILD_UP, UP, Command
from rmqcluster.base.strict_json import parse_json
from rmqcluster.base.text import Say
from rmqcluster.cli import connecting, stopping
from rmqcluster.cli.app_environment import AppEnvironment
from rmqcluster.cli.completing import SECONDS
from rmqcluster.cli.deployment import ClusterDeployment, refuse_options
from rmqcluster.cli.log_lines import LogQuery
from rmqcluster.cli.named_cluster import named
from rmqcluster.cli.rollout import AppOptions, PlanOptions
from rmqcluster.cli.runner import RunOptions, TypedName
from rmqcluster.cli.swarm import addresses, changes, directory, logs, opening, parts, points, rotate
from rmqcluster.cli.terminal import ended_in_order, say
from rmqcluster.cli.validate import CheckResult
from rmqcluster.deploy.backups import sealing
from rmqcluster.deploy.backups.keys import BackupKeys
from rmqcluster.deploy.backups.service_setup import destination_of
from rmqcluster.deploy.rollout.questions import Observer
from rmqcluster.deploy.swarm.compose import stack_file
from rmqcluster.deploy.swarm.deploy import acts, backups, replaced_secrets, rotation, up
from rmqcluster.deploy.swarm.deploy.deployment import stack_platform
from rmqcluster.deploy.swarm.engine import containers
from rmqcluster.deploy.swarm.facts import MEMBERS
from rmqcluster.deploy.swarm.project import gitignore, wanted
from rmqcluster.deploy.swarm.project.directory import build as build_images
from rmqcluster.destinations.destination import BackupDestination
from rmqcluster.destinations.storage import ReadableStorage
from rmqcluster.errors import ConfigurationError
from rmqcluster.operate.targets.stack import StackTarget


class Stack(ClusterDeployment[StackTarget]):
    """A stack that `up` deploys, seen from one of the Swarm's managers."""

    def advice(self, command: str) -> str:
        if command == "kill":
            container = f"$(docker ps --quiet --filter name={self.target.stack}_rabbitmq1)"
            return f"To kill rabbitmq1, for example, type on its host:  docker kill {container}"
        return f"Swarm starts a killed member by itself. For a stack that is down, type:  {UP}"

    def member_names(self) -> list[str]:
        inside = self.target.inside
        return [f"rabbit@{service}" for service in inside.engine.services(inside.stack) if service in MEMBERS]

    def queue_names(self) -> list[tuple[str, str]]:
        # Only a member on this host is asked. A temporary container would start too late, and be left behind.
        engine = self.target.inside.engine
        for service in MEMBERS:
            if container := containers.local(engine, self.target.stack, service):
                answer = containers.run(engine, container, ["rmqcluster", "queues", "--json"], SECONDS)
                return [(str(queue["vhost"]), str(queue["name"])) for queue in parse_json(answer.out)]
        return []

    def task_database(self) -> TaskDatabase | str:
        return site.stack_database(self.target.inside)

    def key_directory(self) -> Path | None:
        return self.target.dotenv.parent if self.target.has_directory else None

    def sealed_directory(self, keys: BackupKeys) -> bytes | None:
        if not (self.target.has_directory and self.target.dotenv.exists()):
            return None
        files = backups.gathered(wanted.find(self.target.directory, os.environ), keys)
        for reason in files.left_out:
            say(f"warning: the backup lacks a file: {reason}", err=True)
        return sealing.seal(files, keys)

    def backup_destination(self) -> BackupDestination | None:
        return destination_of(self.target.project.directory, self.target.project.variables)

    def point_storages(self) -> list[ReadableStorage]:
        return points.volumes(self.target.inside)

    def keep_from_git(self, backup: Path) -> list[str]:
        if self.target.has_directory and (self.target.directory / wanted.COMPOSE).exists():
            return list(gitignore.protect(self.target.directory, os.environ, [backup]))
        return []

    def directory_for_init(self, typed: Path | None) -> Path:
        if named(click.get_current_context()).stack is None:
            return super().directory_for_init(typed)
        return directory.of_named_stack(self.target, typed)

    def build(self) -> int:
        return build_images(self.target.directory, self.target.dotenv)

    def check(self, *, before_build: bool) -> CheckResult:
        try:
            return changes.examine(self.target, before_build=before_build)
        except ConfigurationError as error:
            return CheckResult(problems=[line.strip() for line in str(error).splitlines()])

    def render(self) -> None:
        """Print the stack file as `up` would deploy it, with absolute paths."""
        files = self.target.directory
        with opening.place(self.target) as inside:
            prepared = up.prepare(wanted.find(files, os.environ), inside.engine)
            stack = backups.with_deployed_directory(prepared.project, inside.engine).render()
            click.echo(stack_file.text(stack_file.absolute(prepared.deployable(stack), files)))

    def haproxy(self, port_offset: int) -> int:
        # `directory` raises for a stack that is known only by name, whose size would be a guess.
        project = replace(self.target.project, directory=self.target.directory)
        return connecting.print_haproxy(project.proxy_setup(), port_offset)

    def environment(self) -> AppEnvironment:
        return addresses.environment(self.target)

    def up(self, options: PlanOptions, shape: Mapping[str, Any]) -> int:
        advice_by_option = {
            "--nodes": f"Type:  {Command('scale N')}",
            "--tasks": f"Set TASKS to 1 or 0 in .env, then type:  {BUILD_UP}",
            "--rabbitmq": f"Set RABBITMQ_SERIES in .env, then type:  {BUILD_UP}",
            "--tls": f"Set TLS in .env, then type:  {UP}",
            "--quorum-vhosts": f"Set RMQCLUSTER_QUORUM_VHOSTS in .env, then type:  {UP}",
        }
        refuse_options("a stack", advice_by_option)
        return changes.roll_out(self.target, options, {})

    def scale(self, size: str, options: PlanOptions) -> int:
        return changes.resize(self.target, size, options)

    def restart(self, options: PlanOptions) -> int:
        return changes.restart_members(self.target, options)

    def rotate(self, names: tuple[str, ...], options: PlanOptions, *, everything: bool) -> int:
        return rotate.rotate_secrets(self.target, names, everything, options)

    def app(self, application: AppOptions, *, yes: bool) -> int:
        return changes.run_app(self.target, application, yes=yes)

    def down(self, options: RunOptions) -> int:
        """Remove the stack's services, network, configs and secrets, keep its volumes, and return the exit code."""
        engine = self.target.inside.engine
        if not acts.is_there(engine, self.target.stack):
            return stopping.nothing_to_stop(self.target, options)
        self.target.require_ownership(engine)
        _warn_of_unfinished_rotation(self.target)
        _warn_of_guests(self.target)
        return stopping.down(
            self.target, options, partial(acts.down, engine, self.target.stack), partial(_stop_losses, self.target)
        )

    def clean(self, typed_name: str | None, options: RunOptions) -> int:
        """Ask for the stack's name, remove the stack and its volumes on all hosts, and return the exit code."""
        engine = self.target.inside.engine
        self.target.require_ownership(engine, of_volumes=True)
        confirmation = TypedName("Type the stack's name to continue", self.target.stack, typed_name, "--name NAME")
        is_deployed = acts.is_there(engine, self.target.stack)
        return stopping.clean(
            self.target, options, partial(_remove_with_data, self.target), confirmation, is_deployed=is_deployed
        )

    def logs(self, query: LogQuery) -> int:
        return logs.show(self.target.inside, query)

    def shell(self, part: str, arguments: Sequence[str]) -> int:
        with ended_in_order():
            return parts.shell(self.target.inside, part, arguments)

    def show(self, part: str) -> int:
        with ended_in_order():
            return parts.show(self.target, part)

    def ui(self) -> int:
        return parts.ui(self.target)

    def debug(self) -> None:
        parts.debug(self.target)

    def flush_redis(self, *, yes: bool) -> int:
        return parts.flush_redis(self.target, yes=yes)

    def create_database(self, name: str) -> int:
        return parts.create_database(self.target, name)

    def drop_database(self, name: str, *, yes: bool) -> int:
        return parts.drop_database(self.target, name, yes=yes)


def _stop_losses(target: StackTarget) -> list[str]:
    """Return a line for each queue that would lose transient messages if the stack stopped now."""
    with stack_platform(target.inside, None, "", say) as platform:
        return Observer(platform).stop_losses()


def _warn_of_guests(target: StackTarget) -> None:
    """Name what would keep a network from being replaced, while the operator can still decline the outage."""
    engine = target.inside.engine
    guests = {guest for network in engine.networks(target.stack) for guest in engine.guests(network, target.stack)}
    if guests:
        names = ", ".join(sorted(guests))
        say(f"warning: the network keeps its MTU and other options unless you first detach {names}", err=True)


def _warn_of_unfinished_rotation(target: StackTarget) -> None:
    """Warn if a rotation has left a file of previous secrets, which the volumes may still need."""
    if target.has_directory and (previous_secrets := rotation.previous(target.dotenv)).exists():
        say(f"warning: a rotation is unfinished, so the volumes may need the secrets in {previous_secrets}", err=True)


def _remove_with_data(target: StackTarget, progress: Say) -> bool:
    """Remove the stack and its volumes on all hosts.

    Returns False if a volume may be left, in which case `progress` has been told where.
    """
    engine = target.inside.engine
    stack = target.stack
    image = up.broker_image(target.project, engine)
    if not acts.is_there(engine, stack):
        progress(f"stack {stack} is not deployed; searching for volumes that it left")
    acts.down(engine, stack, progress)
    if not acts.remove_volumes(engine, stack, image, progress):
        return False
    replaced_secrets.forget(engine, stack)
    return True
