"""The ways in which a command that needs its cluster's network gets there: in this process, in a container or over ssh.

They are apart from the classes of `deployment.py`, so that a command such as `status` loads no code for deploying.
"""

import sys
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

import click

from rmqcluster.access.session import Session
from rmqcluster.base.commands import Command
from rmqcluster.cli import forwarding
from rmqcluster.cli.named_cluster import running_command
from rmqcluster.cli.terminal import ended_in_order, say, warn
from rmqcluster.errors import BrokerUnavailable, ExitCode, NotRunning, StoreUnavailable, WrongArgument
from rmqcluster.operate.targets.base import ClusterTarget
from rmqcluster.operate.targets.choice import Endpoint
from rmqcluster.operate.targets.local import LocalTarget
from rmqcluster.operate.targets.over_ssh import SshTarget

if TYPE_CHECKING:  # it needs Docker's SDK, which the image does not have
    from rmqcluster.operate.targets.stack import StackTarget

NO_TASKS_ON_HOSTS = "`up` runs no schedulers or workers there"
ON_A_HOST = "Type it as root on one of them, in /etc/rmqcluster"


@dataclass(frozen=True, slots=True)
class SessionCommand:
    """A command with `command_options`, whose options are filled in."""

    run: Callable[[Session], Any]
    endpoint: Endpoint
    on_stack: Callable[["StackTarget"], int] | None


def in_this_process(target: LocalTarget, command: SessionCommand) -> Any:
    return with_start_advice(target, lambda: command.run(target.session))


def in_a_container(target: "StackTarget", command: SessionCommand) -> int:
    if command.on_stack is not None:
        return command.on_stack(target)
    arguments = forwarding.command_line(click.get_current_context())
    return forwarding.forward(target, arguments, "scheduler" if command.endpoint is Endpoint.DATABASE else "rabbitmq")


def over_ssh(target: SshTarget, command: SessionCommand) -> int:
    if command.endpoint is Endpoint.DATABASE:
        raise not_over_ssh(NO_TASKS_ON_HOSTS)
    if command.endpoint is Endpoint.BROKERS:
        raise not_over_ssh(
            f"It connects as an application: type it in another directory, with the settings of `{Command('env')}`"
        )
    if running_command() == "bundle":  # it would leave its file on the host
        raise not_over_ssh(ON_A_HOST)
    return forward_to_host(target)


def forward_to_host(target: SshTarget) -> int:
    """Run the present command line on one of the hosts, and return its exit code."""
    words = forwarding.command_line(click.get_current_context())
    with ended_in_order():
        code = target.run(words, terminal=forwarding.has_terminal() and sys.stderr.isatty())
    if code and _is_diagnosis(words) and (report := target.failing_services()):
        say(f"\n{report}")
    if code and (advice := target.how_to_start()):
        say(advice, err=True)
    return code


def _is_diagnosis(words: Sequence[object]) -> bool:
    """Tell whether a person has asked what is wrong. Only then is it worth waiting for every host, even a dead one."""
    return running_command() in ("status", "doctor") and "--json" not in words and "--watch" not in words


def not_over_ssh(advice: str) -> WrongArgument:
    return WrongArgument(f"`{running_command()}` does not work on hosts over ssh. Nothing was done. {advice}")


def with_start_advice(target: ClusterTarget, command: Callable[[], Any]) -> Any:
    """Run the command. If it cannot reach the cluster because that is stopped, end by saying how to start it."""
    try:
        result = command()
    except (BrokerUnavailable, StoreUnavailable) as error:
        if advice := target.how_to_start():
            raise NotRunning(f"{error}\n{advice}") from error
        raise
    if result == ExitCode.UNREACHABLE and (advice := target.how_to_start()):
        warn(advice)
    return result
