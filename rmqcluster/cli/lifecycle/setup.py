"""The commands that prepare and check a cluster's files, and print what its clients need.

They are `init`, `build`, `check`, `render`, `haproxy` and `env`.
"""

import re
from pathlib import Path

import click

from rmqcluster.base.config import parse
from rmqcluster.cli import validate
from rmqcluster.cli.app_environment import echo_environment
from rmqcluster.cli.deployment import AnyDeployment, refuse_options
from rmqcluster.cli.named_cluster import named
from rmqcluster.cli.session import deployment_options, json_option
from rmqcluster.cli.terminal import say
from rmqcluster.errors import WrongArgument
from rmqcluster.operate.targets.choice import observe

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
@deployment_options()
def init(
    deployment: AnyDeployment,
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
    place = deployment.directory_for_init(directory)
    from rmqcluster.cli.swarm.directory import write_files
    from rmqcluster.deploy.swarm.project import init_choices

    choices = init_choices.as_settings(
        single_host=single_host,
        quorum_vhosts=quorum_vhosts,
        no_tasks=no_tasks,
        production=production,
        registry=registry,
    )
    if hosts is not None or observe(place, {}).is_of_hosts:
        _init_hosts(place, hosts, overwrite, choices)
    else:
        write_files(place, overwrite=overwrite, choices=choices)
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


@click.command()
@deployment_options()
def build(deployment: AnyDeployment) -> int:
    """Build a stack's images: the members', with TASKS=1 the schedulers', and that of `app`.

    The first build takes minutes.
    """
    return deployment.build()


@click.command()
@click.option(
    "--before-build", is_flag=True, help="Do not check a stack's images, because they have not been built yet."
)
@json_option
@deployment_options()
def check(deployment: AnyDeployment, before_build: bool, as_json: bool) -> int:
    """Check settings, rabbitmq.conf, plugins and definitions with RabbitMQ's own parser, and change nothing.

    For a stack it also checks the Swarm, labels, secrets and images. On plain hosts, run it in a member's environment;
    it also tries Redis. Exits with 78 if there are problems.
    """
    return validate.report(deployment.check(before_build=before_build), as_json)


@click.command()
@deployment_options()
def render(deployment: AnyDeployment) -> None:
    """Print a stack's file as `up` deploys it, for docker stack deploy by hand."""
    deployment.render()


@click.command()
@click.option(
    "--port-offset",
    type=click.IntRange(0),
    default=0,
    metavar="N",
    help="Add N to each port that HAProxy listens on, so that it can share a host with a member.",
)
@deployment_options()
def haproxy(deployment: AnyDeployment, port_offset: int) -> int:
    """Print a configuration for HAProxy in front of the members."""
    return deployment.haproxy(port_offset)


@click.command()
@json_option
@deployment_options()
def env(deployment: AnyDeployment, as_json: bool) -> None:
    """Print an application's settings as shell commands: eval "$(rmqcluster env)".

    No password is printed: the commands read it from its file, and the JSON omits the settings that contain one.
    What is left out is said on standard error.
    """
    echo_environment(deployment.environment(), as_json=as_json)
