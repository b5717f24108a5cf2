"""The commands that prepare and check a cluster's files, and print what its clients need.

They are `init`, `build`, `check`, `render`, `haproxy` and `env`. For a command that plain hosts do not support,
`as_stack` raises an error, whose advice is its second argument.
"""

import os
import re
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, cast

import click

from rmqcluster.base.commands import Command
from rmqcluster.base.config import parse
from rmqcluster.cli import over_ssh, validate
from rmqcluster.cli.app_environment import echo_environment
from rmqcluster.cli.demo import app as demo_app
from rmqcluster.cli.lifecycle import clients
from rmqcluster.cli.lifecycle.refusals import (
    as_stack,
    not_for,
    not_for_demo,
    note_overriding,
    refuse_inside_stack,
    refuse_options,
)
from rmqcluster.cli.named_cluster import named
from rmqcluster.cli.session import json_option, target_options
from rmqcluster.cli.terminal import say
from rmqcluster.cli.validate import CheckResult
from rmqcluster.deploy.demo import change, rabbitmq, state
from rmqcluster.errors import ConfigurationError, StoreRefused, StoreUnavailable, WrongArgument
from rmqcluster.operate.targets.base import ClusterTarget
from rmqcluster.operate.targets.choice import observe
from rmqcluster.operate.targets.local import DemoTarget, HostsTarget, LocalTarget
from rmqcluster.operate.targets.over_ssh import SshTarget

if TYPE_CHECKING:
    from rmqcluster.operate.targets.stack import StackTarget

_REGISTRY = re.compile(r"(\w[\w.-]*|\[[0-9a-fA-F:]+\])(:[0-9]{1,5})?(/[a-z0-9][a-z0-9._-]*)*/?", re.ASCII)


def _checked_vhosts(_context: click.Context, _option: click.Parameter, text: str | None) -> str | None:
    """Validate `--quorum-vhosts`, and return it in normal form: names with commas, or "none" for an empty list."""
    try:
        return None if text is None else ",".join(parse.vhosts(text)) or "none"
    except ValueError as allowed:
        raise click.BadParameter(f"give {allowed}") from None


def _checked_registry(_context: click.Context, _option: click.Parameter, text: str | None) -> str | None:
    """Validate `--registry`, so that a mistake does not show only at the end of a build."""
    if text is not None and not _REGISTRY.fullmatch(text):
        raise click.BadParameter("give HOST[:PORT][/PATH], without https:// and with the path in lower case")
    return text


@click.command()
@click.argument("directory", metavar="[DIR]", required=False, type=click.Path(path_type=Path, file_okay=False))
@click.option("--overwrite", is_flag=True, help="Also replace files that you have changed. .env is never replaced.")
@click.option(
    "--production/--no-production",
    default=None,
    help="Begin with TLS, and with quorum queues in all virtual hosts, as a new .env does by default; or with neither.",
)
@click.option(
    "--registry",
    metavar="HOST/PATH",
    callback=_checked_registry,
    help="Have `build` push the images there, so that every host can pull them.",
)
@click.option("--single-host", is_flag=True, help="Run everything on one host, so that no host needs a label.")
@click.option(
    "--quorum-vhosts",
    metavar="NAMES",
    callback=_checked_vhosts,
    help="Make durable queues quorum queues only in these virtual hosts. Give names separated by commas, all or none.",
)
@click.option("--no-tasks", is_flag=True, help="Leave out schedulers, workers and PostgreSQL.")
@click.option("--hosts", metavar="HOSTS", help="Deploy over ssh, without Swarm. Give [USER@]HOST, separated by commas.")
@target_options()
def init(
    target: ClusterTarget,
    directory: Path | None,
    overwrite: bool,
    single_host: bool = False,
    quorum_vhosts: str | None = None,
    no_tasks: bool = False,
    production: bool | None = None,
    registry: str | None = None,
    hosts: str | None = None,
) -> None:
    """Write a stack's files, .env and .gitignore into DIR, by default here. Edits are kept.

    A new .env gets strong random secrets, and an existing one those that are missing.
    An option that would change the settings of an existing .env is refused.
    """
    if isinstance(target, DemoTarget):
        raise not_for_demo(target, "The demo writes its own files")
    refuse_inside_stack(target)
    from rmqcluster.cli.swarm.directory import write_files
    from rmqcluster.deploy.swarm.project import init_choices

    if named(click.get_current_context()).stack is not None:
        directory = _directory_of_named_stack(cast("StackTarget", target), directory)
    choices = init_choices.as_settings(
        single_host=single_host,
        quorum_vhosts=quorum_vhosts,
        no_tasks=no_tasks,
        production=production,
        registry=registry,
    )
    if hosts is not None or observe(directory or Path(), {}).is_of_hosts:
        _init_hosts(directory or Path(), hosts, overwrite, choices)
    else:
        write_files(directory or Path(), overwrite=overwrite, choices=choices)
    if production and single_host:
        say(
            "warning: with --single-host, all members and all copies of a message are lost with that one host. For "
            "production, use three hosts, and remove SINGLE_HOST from .env before the first up (docs/swarm.md)",
            err=True,
        )


def _init_hosts(directory: Path, hosts: str | None, overwrite: bool, choices: dict[str, str]) -> None:
    from rmqcluster.cli.hosts.directory import write_files

    if hosts is None:
        raise WrongArgument("that directory deploys to hosts. Nothing was done. Add --hosts, or give another DIR")
    if named(click.get_current_context()).stack is not None:
        raise WrongArgument("both hosts and a stack are named. Nothing was done. Give either --hosts or --stack")
    refuse_options("hosts", {"--single-host": "Name one host in --hosts", "--registry": "They need no image"})
    write_files(directory, hosts, overwrite=overwrite, settings=choices)


def _directory_of_named_stack(stack: "StackTarget", typed: Path | None) -> Path:
    """Return the directory into which `init --stack` writes. `typed` is the argument DIR, if it was given.

    Raises WrongArgument unless `--stack` and that directory mean the same stack.
    """
    if not stack.has_directory:
        directory = typed or Path()
        if stack.stack == (os.environ.get("STACK") or observe(directory, os.environ).stack_in_file):
            return directory
        raise WrongArgument(
            "--stack names no directory with a stack's files. Nothing was done. "
            "For a new stack, leave out --stack, give its directory as DIR, and set STACK in the new .env"
        )
    if typed is not None and typed.resolve() != stack.directory.resolve():
        raise WrongArgument("--stack and DIR name different directories. Nothing was done. Give one of them")
    return stack.directory


@click.command()
@target_options()
def build(target: ClusterTarget) -> int:
    """Build a stack's images: the members', with TASKS=1 the schedulers', and that of `app`.

    The first build takes minutes.
    """
    if isinstance(target, DemoTarget):
        raise not_for_demo(target, "The demo needs no image")
    stack = as_stack(target, "there is no image: install RabbitMQ, Erlang and rmqcluster on each host")
    from rmqcluster.deploy.swarm.project import directory

    return directory.build(stack.directory, stack.dotenv)


@click.command()
@click.option(
    "--before-build", is_flag=True, help="Do not check a stack's images, because they have not been built yet."
)
@json_option
@target_options()
def check(target: ClusterTarget, before_build: bool, as_json: bool) -> int:
    """Check settings, rabbitmq.conf, plugins and definitions with RabbitMQ's own parser, and change nothing.

    For a stack it also checks the Swarm, labels, secrets and images. On plain hosts, run it in a member's environment;
    it also tries Redis. Exits with 78 if there are problems.
    """
    if isinstance(target, SshTarget):
        from rmqcluster.cli.hosts import changes as hosts

        refuse_options("a cluster without images", {"--before-build": "Leave it out"})
        return validate.report(hosts.check(target), as_json)
    if not isinstance(target, LocalTarget):
        return validate.report(_check_stack(cast("StackTarget", target), before_build), as_json)
    refuse_options("a cluster without images", {"--before-build": "Leave it out, or name a stack with --stack"})
    if isinstance(target, DemoTarget):
        return validate.report(_check_demo(target), as_json)
    note_overriding(target)
    redis_result = _check_redis(target)  # first, because the other checks give up root
    member_result = validate.examine_member()
    problems = [*member_result.problems, *redis_result.problems]
    return validate.report(
        replace(member_result, problems=problems, warnings=[*member_result.warnings, *redis_result.warnings]), as_json
    )


def _check_redis(target: LocalTarget) -> CheckResult:
    """Check that Redis accepts the commands that members use.

    A refusal is a problem. A Redis that is unreachable, or takes no writes for now, gives only a warning, because that
    is no mistake in the configuration.
    """
    try:
        target.session.store.try_commands()
    except StoreRefused as error:
        return CheckResult(problems=[str(error)])
    except StoreUnavailable as error:
        return CheckResult(warnings=[str(error)])
    except ConfigurationError:
        pass  # the check of the settings reports it
    return CheckResult()


def _check_demo(target: DemoTarget) -> CheckResult:
    demo = state.load(target.directory)
    scripts = rabbitmq.of_demo(demo, lambda line: say(line, err=True))
    return CheckResult(scripts.version, *change.validated(demo, scripts))


def _check_stack(stack: "StackTarget", before_build: bool) -> CheckResult:
    """Check a stack. A ConfigurationError that prevents the check is returned as its problems."""
    from rmqcluster.cli.swarm import changes

    try:
        return changes.examine(stack, before_build=before_build)
    except ConfigurationError as error:
        return CheckResult(problems=[line.strip() for line in str(error).splitlines()])


@click.command()
@target_options()
def render(target: ClusterTarget) -> None:
    """Print a stack's file as `up` deploys it, for docker stack deploy by hand."""
    if isinstance(target, DemoTarget):
        raise not_for(target, f"The demo has no stack file. To see what `up` would do, type:  {Command('up --plan')}")
    stack = as_stack(target, f"there is no stack file. For a member's unit, type:  {Command('systemd-unit')}")
    from rmqcluster.cli.swarm.group import print_stack_file

    print_stack_file(stack)


@click.command()
@click.option(
    "--port-offset",
    type=click.IntRange(0),
    default=0,
    metavar="N",
    help="Add N to each port that HAProxy listens on, so that it can share a host with a member.",
)
@target_options()
def haproxy(target: ClusterTarget, port_offset: int) -> int:
    """Print a configuration for HAProxy in front of the members."""
    if isinstance(target, SshTarget):
        return over_ssh.forward(target)
    note_overriding(target)
    click.echo(clients.haproxy_configuration(target, port_offset), nl=False)
    return 0


@click.command()
@json_option
@target_options()
def env(target: ClusterTarget, as_json: bool) -> None:
    """Print an application's settings as shell commands: eval "$(rmqcluster env)".

    No password is printed: the commands read it from its file, and the JSON omits the settings that contain one.
    What is left out is said on standard error.
    """
    note_overriding(target)
    if isinstance(target, DemoTarget):
        environment = demo_app.environment()
    elif isinstance(target, SshTarget):
        from rmqcluster.cli.hosts import clients as host_clients

        environment = host_clients.environment(target.project)
    elif isinstance(target, HostsTarget):
        environment = clients.environment_of_hosts(target)
    else:
        environment = clients.environment_of_stack(cast("StackTarget", target))
    echo_environment(environment, as_json=as_json)
