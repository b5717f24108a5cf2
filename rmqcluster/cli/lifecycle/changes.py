"""The commands that start, change and stop a cluster or a member, such as `up`, `scale`, `app` and `down`."""

from dataclasses import replace
from functools import partial
from typing import Any

import click

from rmqcluster.base.config.table import QUORUM_VHOSTS
from rmqcluster.cli import rollout
from rmqcluster.cli.completing import member_names
from rmqcluster.cli.deployment import AnyDeployment
from rmqcluster.cli.rollout import AppOptions, PlanOptions, plan_options
from rmqcluster.cli.runner import F, RunOptions, run_options
from rmqcluster.cli.session import deployment_options, json_option

_SHAPE_OPTIONS = (
    click.option(
        "--nodes", metavar="1|3|5|7", help="Run the demo with this many members. A new demo has 3 by default."
    ),
    click.option(
        "--tasks/--no-tasks",
        default=None,
        help="Also run PostgreSQL, a scheduler and two workers. --no-tasks stops them, and keeps their data.  [env "
        "var: TASKS]",
    ),
    click.option(
        "--rabbitmq",
        envvar="RABBITMQ",
        show_envvar=True,
        metavar="SERIES|newest|system|auto",
        help="Run this RabbitMQ series, such as 4.3, from conda-forge or Debian unstable; a plan downloads it too. "
        "`newest` is the newest that they have. `system` is the installed RabbitMQ, and the default for a new demo. "
        "`auto` keeps what an existing demo has, and otherwise takes the newest that it can get.",
    ),
    click.option(
        "--tls",
        "with_tls",
        is_flag=False,
        flag_value="1",
        envvar="TLS",
        show_envvar=True,
        metavar="[1|both|0]",
        help="Encrypt all connections. With `both`, the plain ports stay open too. A running demo has to pass "
        "through `both` on its way to 1 or 0, so that change takes two runs.",
    ),
    click.option(
        "--quorum-vhosts",
        envvar=QUORUM_VHOSTS.name,
        show_envvar=True,
        metavar="NAMES|all|none",
        help="Make the durable queues of these virtual hosts quorum queues, including those that exist already. A new "
        "demo has `all`.",
    ),
)


def _shape_options(function: F) -> F:
    """Add the options that say what the demo consists of, such as `--nodes` and `--tls`.

    A stack has these settings in its `.env`.
    """
    for option in reversed(_SHAPE_OPTIONS):
        function = option(function)
    return function


@click.command()
@_shape_options
@rollout.reuse_secrets_option
@rollout.reclaim_volumes_option
@rollout.abandon_database_option
@rollout.up_options
@deployment_options()
def up(
    deployment: AnyDeployment,
    options: PlanOptions,
    reuse_secrets: bool,
    reclaim_volumes: bool,
    abandon_database: bool,
    **shape: Any,
) -> int:
    """Start the cluster, or roll out what has changed, one member at a time. Run it again if it is interrupted.

    Edit rabbitmq.conf, definitions.json or enabled_plugins in the cluster's directory first. The demo takes --nodes,
    --tasks, --rabbitmq, --tls and --quorum-vhosts; a stack has these settings in its .env.
    """
    options = replace(
        options, reuse_secrets=reuse_secrets, reclaim_volumes=reclaim_volumes, abandon_database=abandon_database
    )
    return deployment.up(options, shape)


@click.command()
@click.argument("size", metavar="1|3|5|7")
@plan_options
@deployment_options()
def scale(deployment: AnyDeployment, size: str, options: PlanOptions) -> int:
    """Grow or shrink to 1, 3, 5 or 7 members. A stack keeps the size in its .env."""
    return deployment.scale(size, options)


@click.command()
@plan_options
@deployment_options()
def restart(deployment: AnyDeployment, options: PlanOptions) -> int:
    """Restart the members one at a time, each once the previous one has caught up, without applying any edit.

    On a stack it asks first.
    """
    return deployment.restart(options)


@click.command()
@rollout.rotation_options
@plan_options
@deployment_options()
def rotate(deployment: AnyDeployment, names: tuple[str, ...], everything: bool, options: PlanOptions) -> int:
    """Replace secrets while the cluster serves. A stack gets the new values in its .env.

    NAME is cookie, accounts, redis, postgres, http-token, certificates, a stack's ca, or a variable such as
    MQ_APP1_PASS. Run it again if it is interrupted: it continues with the same values.
    """
    return deployment.rotate(names, options, everything=everything)


@click.command()
@rollout.app_options
@rollout.consent_option
@deployment_options()
def app(
    deployment: AnyDeployment,
    modules: tuple[str, ...],
    source: str | None,
    secrets: str | None,
    env_file: str | None,
    yes: bool,
) -> int:
    """Run the @task functions of your modules on the workers; repeat it after an edit.

    The workers get a copy of the code, without hidden files, virtual environments, secrets, keys, backups and what
    .dockerignore excludes; paths in .rmqcluster-include are added. Nothing changes unless the requirements install and
    the modules import. For a stack, it builds the workers' image, keeps the choice in .env, and runs `up`.
    Without MODULE, tasks are found in Django's installed apps.
    """
    return deployment.app(AppOptions(modules, source, secrets, env_file), yes=yes)


@click.command()
@rollout.app_options
@deployment_options()
def dev(
    deployment: AnyDeployment, modules: tuple[str, ...], source: str | None, secrets: str | None, env_file: str | None
) -> None:
    """Run your tasks in place on the demo, and reload after an edit. Starts the demo if need be. Ctrl-C ends only the
    worker.

    Tasks have your Python, user, variables and the project's directory, so they use its SQLite database and media
    files. Without MODULE, they are found in Django's installed apps. The demo's own workers stop in the meantime.
    """
    deployment.dev(AppOptions(modules, source, secrets, env_file))


@click.command()
@run_options
@json_option
@deployment_options()
def down(deployment: AnyDeployment, options: RunOptions) -> int:
    """Stop the cluster and keep its data; `up` starts it again. It asks first.

    A stack loses its services, network, configs and secrets, and keeps its volumes.
    """
    return deployment.down(options)


@click.command()
@click.option("--name", metavar="NAME", help="Confirm without a question, by giving the name that it would ask for.")
@partial(run_options, yes_help="Has no effect here. To confirm in a script, use --name.")
@json_option
@deployment_options()
def clean(deployment: AnyDeployment, name: str | None, options: RunOptions) -> int:
    """Stop the cluster and remove its data, on all hosts: every message and every row is lost.

    It asks for the stack's name, for the name of the directory of hosts over ssh, or for the word demo.
    """
    return deployment.clean(name, options)


@click.command()
@click.argument("node", default="", shell_complete=member_names)
@deployment_options()
def kill(deployment: AnyDeployment, node: str) -> None:
    """SIGKILL the supervisor and the broker of the demo's NODE, and wait until the others have noticed."""
    deployment.kill(node)


@click.command()
@click.argument("node", default="", shell_complete=member_names)
@deployment_options()
def start(deployment: AnyDeployment, node: str) -> None:
    """Start a killed NODE of the demo again, and wait until it is a member."""
    deployment.start(node)
