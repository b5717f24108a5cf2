"""The commands `kill` and `start`, which simulate the loss of a member of the demo, and bring it back.

For any other cluster they only raise an error that says what to type instead: `as_stack` does so for plain hosts, and
`not_for` makes the error for a stack.
"""

import click

from rmqcluster.base.commands import UP
from rmqcluster.cli.completing import member_names
from rmqcluster.cli.demo import commands as demo
from rmqcluster.cli.lifecycle.refusals import as_stack, not_for
from rmqcluster.cli.session import target_options
from rmqcluster.operate.targets.base import ClusterTarget
from rmqcluster.operate.targets.local import DemoTarget


@click.command()
@click.argument("node", default="", shell_complete=member_names)
@target_options()
def kill(target: ClusterTarget, node: str) -> None:
    """SIGKILL the supervisor and the broker of the demo's NODE, and wait until the others have noticed."""
    if not isinstance(target, DemoTarget):
        stack = as_stack(target, "type on the member's host:  systemctl kill --signal=SIGKILL rmqcluster")
        container = f"$(docker ps --quiet --filter name={stack.stack}_rabbitmq1)"
        raise not_for(stack, f"To kill rabbitmq1, for example, type on its host:  docker kill {container}")
    demo.kill_member(node)


@click.command()
@click.argument("node", default="", shell_complete=member_names)
@target_options()
def start(target: ClusterTarget, node: str) -> None:
    """Start a killed NODE of the demo again, and wait until it is a member."""
    if not isinstance(target, DemoTarget):
        stack = as_stack(target, "type on the member's host:  systemctl start rmqcluster")
        raise not_for(stack, f"Swarm starts a killed member by itself. For a stack that is down, type:  {UP}")
    demo.start_member(node)
