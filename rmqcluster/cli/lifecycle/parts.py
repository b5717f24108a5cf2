"""The commands `shell`, `show` and `ui`. A *part* of a cluster is RabbitMQ, Redis or PostgreSQL.

The work is done by `local.py` for the demo and plain hosts, and by `stack.py` for a stack. The latter is imported only
when it is used, because it needs Docker's SDK.
"""

import os
from typing import TYPE_CHECKING, cast

import click

from rmqcluster.base.commands import STATUS, Command
from rmqcluster.cli import over_ssh
from rmqcluster.cli.lifecycle.refusals import as_stack, not_for
from rmqcluster.cli.parts import local
from rmqcluster.cli.parts.facts import PARTS
from rmqcluster.cli.session import target_options
from rmqcluster.cli.terminal import ended_in_order, say
from rmqcluster.errors import ExitCode
from rmqcluster.operate.targets.base import ClusterTarget
from rmqcluster.operate.targets.local import DemoTarget, LocalTarget
from rmqcluster.operate.targets.over_ssh import SshTarget

if TYPE_CHECKING:
    from rmqcluster.operate.targets.stack import StackTarget

part_argument = click.argument("part", type=click.Choice(PARTS))
database_option = click.option("--name", default="", help="Act on this database. The default is POSTGRES_DB.")
yes_option = click.option("--yes", is_flag=True, help="Do not ask for confirmation.")


@click.command()
@part_argument
@click.argument("arguments", nargs=-1, type=click.UNPROCESSED)
@target_options()
def shell(target: ClusterTarget, part: str, arguments: tuple[str, ...]) -> int:
    """Open a member's shell, redis-cli or psql, logged in. With arguments after `--`, run one command instead."""
    if isinstance(target, LocalTarget):
        return local.shell(target, part, arguments)
    if isinstance(target, SshTarget):
        return over_ssh.forward(target)
    from rmqcluster.cli.parts import stack

    with ended_in_order():
        return stack.shell(cast("StackTarget", target).inside, part, arguments)


@click.command()
@part_argument
@target_options()
def show(target: ClusterTarget, part: str) -> int:
    """Show the state and the contents of one part of the cluster."""
    if isinstance(target, LocalTarget):
        return local.show(target, part)
    from rmqcluster.cli.parts import stack

    with ended_in_order():
        return stack.show(cast("StackTarget", target), part)


@click.command()
@target_options()
def ui(target: ClusterTarget) -> int:
    """Print the addresses of the management consoles and the status page. Exits 2 if no broker runs."""
    if isinstance(target, LocalTarget):
        consoles, notes = local.addresses(target)
    else:
        from rmqcluster.cli.parts import stack

        consoles, notes = stack.addresses(cast("StackTarget", target))
        if stack.has_closed_consoles(cast("StackTarget", target)):
            click.echo("\n".join(["the management consoles are on the hosts' ports with PUBLISH_CONSOLES=1", *notes]))
            return int(ExitCode.OK)
    say("\n".join(consoles) or target.how_to_start() or f"no broker of {target.name} is seen to run. Type:  {STATUS}")
    click.echo("\n".join(notes))
    if consoles and os.environ.get("DISPLAY"):
        click.launch(consoles[0].split()[1])  # each line has a member's name, and then its URL
    return int(ExitCode.OK if consoles else ExitCode.UNAVAILABLE)


@click.command()
@target_options()
def debug(target: ClusterTarget) -> None:
    """Show all that helps to find a fault in a stack: Swarm's errors, doctor, explain and each service's last lines."""
    stack = _only_stack(target, "doctor")
    from rmqcluster.cli.swarm import parts

    parts.debug(stack)


@click.command("redis-flush")
@yes_option
@target_options()
def redis_flush(target: ClusterTarget, yes: bool) -> int:
    """Empty a stack's Redis. The brokers keep running and write their coordination keys again."""
    stack = _only_stack(target, "shell redis")
    from rmqcluster.cli.swarm import parts

    return parts.flush_redis(stack, yes=yes)


@click.command("postgres-create-db")
@database_option
@target_options()
def postgres_create_db(target: ClusterTarget, name: str) -> int:
    """Create a database in a stack's PostgreSQL."""
    stack = _only_stack(target, "shell postgres")
    from rmqcluster.cli.swarm import parts

    return parts.create_database(stack, name)


@click.command("postgres-drop-db")
@database_option
@yes_option
@target_options()
def postgres_drop_db(target: ClusterTarget, name: str, yes: bool) -> int:
    """Delete a database of a stack's PostgreSQL, with everything in it."""
    stack = _only_stack(target, "shell postgres")
    from rmqcluster.cli.swarm import parts

    return parts.drop_database(stack, name, yes=yes)


def _only_stack(target: ClusterTarget, instead: str) -> "StackTarget":
    if isinstance(target, DemoTarget):
        raise not_for(target, f"Type:  {Command(instead)}")
    return as_stack(target, f"type:  {Command(instead)}")
