"""What to do instead, where a kind of cluster cannot do a job or honour an option."""

from collections.abc import Mapping
from typing import TYPE_CHECKING, cast

import click
from click.core import ParameterSource

from rmqcluster.base.commands import DemoCommand
from rmqcluster.base.config.container_setup import ContainerSetup
from rmqcluster.cli import in_containers
from rmqcluster.cli.terminal import say
from rmqcluster.errors import WrongArgument
from rmqcluster.operate.targets.base import ClusterTarget
from rmqcluster.operate.targets.local import HostsTarget

if TYPE_CHECKING:
    from rmqcluster.operate.targets.stack import StackTarget


def as_stack(target: ClusterTarget, on_hosts: str) -> "StackTarget":
    """For a target that is not the demo. Raises WrongArgument for plain hosts, with `on_hosts` as the advice."""
    if isinstance(target, HostsTarget):
        refuse_inside_stack(target)
        if target.setup is not ContainerSetup.NONE:
            raise WrongArgument(in_containers.advice(target.setup, _verb(), on_hosts))
        raise _not_on_hosts(target, on_hosts)
    return cast("StackTarget", target)


def refuse_inside_stack(target: ClusterTarget) -> None:
    if isinstance(target, HostsTarget) and target.enclosing_stack:
        raise WrongArgument(
            f"`{_verb()}` does not work inside stack {target.enclosing_stack}. Nothing was done. Type it on a manager"
        )


def note_overriding(target: ClusterTarget) -> None:
    """For a job that plain hosts can do too, so that its result is not taken for the stack's."""
    if isinstance(target, HostsTarget) and target.overriding:
        say(f"note: {target.overriding} wins over this directory's stack. For the stack, add --stack .", err=True)


def _not_on_hosts(target: HostsTarget, instead: str) -> WrongArgument:
    if target.overriding:
        return WrongArgument(
            f"{target.overriding} names a cluster outside the stack of this directory, and wins over it. "
            f"Nothing was done. For the stack, add --stack .\nOn plain hosts, {instead}"
        )
    return WrongArgument(
        f"`{_verb()}` does not work on plain hosts, and no other cluster is named. Nothing was done.\n"
        f"On plain hosts, {instead}\n"
        "For a stack, type it in the stack's directory or add --stack DIR. For the demo, add --demo"
    )


def not_for(target: ClusterTarget, instead: str) -> WrongArgument:
    return WrongArgument(f"`{_verb()}` does not work on {target.name}. Nothing was done. {instead}")


def not_for_demo(target: ClusterTarget, reason: str) -> WrongArgument:
    """For a step that prepares a stack."""
    return not_for(target, f"{reason}. Type:  {DemoCommand('up')}")


def refuse_options(kind: str, instead: Mapping[str, str]) -> None:
    """Raises WrongArgument if an option named in `instead` was typed. A variable may be meant for another reader."""
    context = click.get_current_context()
    for option in context.command.params:
        is_typed = context.get_parameter_source(str(option.name)) is ParameterSource.COMMANDLINE
        if is_typed and (advice := instead.get(option.opts[0])):
            spellings = "/".join([*option.opts, *option.secondary_opts])
            raise WrongArgument(f"{spellings} is not for {kind}. Nothing was done. {advice}")


def _verb() -> str:
    return str(click.get_current_context().info_name)
