"""The commands `shell`, `show` and `ui`. A *part* of a cluster is RabbitMQ, Redis or PostgreSQL.

The work is done by `local.py` for the demo and plain hosts, and by `stack.py` for a stack. The latter is imported only
when it is used, because it needs Docker's SDK.
"""

import os
from typing import TYPE_CHECKING, cast

import click

from rmqcluster.base.commands import STATUS
from rmqcluster.cli import over_ssh
from rmqcluster.cli.parts import local
from rmqcluster.cli.parts.facts import PARTS
from rmqcluster.cli.session import target_options
from rmqcluster.cli.terminal import ended_in_order, say
from rmqcluster.errors import ExitCode
from rmqcluster.operate.targets.base import ClusterTarget
from rmqcluster.operate.targets.local import LocalTarget
from rmqcluster.operate.targets.over_ssh import SshTarget

if TYPE_CHECKING:
    from rmqcluster.operate.targets.stack import StackTarget

part_argument = click.argument("part", type=click.Choice(PARTS))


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
