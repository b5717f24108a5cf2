"""Refuses a command or option that the chosen kind of cluster does not support, and says what to do instead.

A `HostsTarget` stands for plain hosts, and also for the cluster as seen from inside one of its containers. If a setting
such as REDIS_URL chose it instead of this directory's stack, `overriding` is that setting's name.
"""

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
    """Return the target as a stack. The caller must have ruled out the demo.

    Raises WrongArgument for plain hosts, with `on_hosts` as the advice. Where Compose or a stack file runs the members,
    the advice is the matching Docker command, if there is one.
    """
    if isinstance(target, HostsTarget):
        refuse_inside_stack(target)
        if target.setup is not ContainerSetup.NONE:
            raise WrongArgument(in_containers.advice(target.setup, _verb(), on_hosts))
        raise _not_on_hosts(target, on_hosts)
    return cast("StackTarget", target)


def refuse_inside_stack(target: ClusterTarget) -> None:
    """Raise WrongArgument if this command runs inside one of a stack's containers."""
    if isinstance(target, HostsTarget) and target.enclosing_stack:
        raise WrongArgument(
            f"`{_verb()}` does not work inside stack {target.enclosing_stack}. Nothing was done. Type it on a manager"
        )


def note_overriding(target: ClusterTarget) -> None:
    """Print a note if a setting chose plain hosts over this directory's stack.

    `check`, `haproxy` and `env` work on both, and call this so that their result is not mistaken for the stack's.
    """
    if isinstance(target, HostsTarget) and target.overriding:
        say(f"note: {target.overriding} wins over this directory's stack. For the stack, add --stack .", err=True)


def _not_on_hosts(target: HostsTarget, instead: str) -> WrongArgument:
    """Return the error for a command that does not work on plain hosts. `instead` says what to do there."""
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
    """Return the error for a command that does not work on this target. `instead` says what to do."""
    return WrongArgument(f"`{_verb()}` does not work on {target.name}. Nothing was done. {instead}")


def not_for_demo(target: ClusterTarget, reason: str) -> WrongArgument:
    """Return the error for a command that prepares a stack, which the demo does not need for this `reason`."""
    return not_for(target, f"{reason}. Type:  {DemoCommand('up')}")


def refuse_options(kind: str, instead: Mapping[str, str]) -> None:
    """Raise WrongArgument if one of the options in `instead` was typed. That maps each option to its advice.

    `kind` describes the cluster in the message. A value from an environment variable is not refused, because it may be
    meant for something else.
    """
    context = click.get_current_context()
    for option in context.command.params:
        is_typed = context.get_parameter_source(str(option.name)) is ParameterSource.COMMANDLINE
        if is_typed and (advice := instead.get(option.opts[0])):
            spellings = "/".join([*option.opts, *option.secondary_opts])
            raise WrongArgument(f"{spellings} is not for {kind}. Nothing was done. {advice}")


def _verb() -> str:
    """Return the name of the running command."""
    return str(click.get_current_context().info_name)
