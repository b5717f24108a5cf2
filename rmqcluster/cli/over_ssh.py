"""Decides what a command does in the directory of hosts that `up` deploys over ssh: run here, run there, or refuse."""

import sys

import click

from rmqcluster.base.commands import Command
from rmqcluster.cli import forwarding
from rmqcluster.cli.terminal import ended_in_order, say
from rmqcluster.errors import WrongArgument
from rmqcluster.operate.targets.choice import Endpoint
from rmqcluster.operate.targets.over_ssh import SshTarget

# The commands with `target_options` that can handle an `SshTarget`. All others with that decorator are refused.
RUN_HERE = frozenset(
    {"init", "check", "up", "scale", "restart", "rotate", "down", "clean", "logs", "haproxy", "env"}
    | {"backup", "restore", "messages", "migrate", "purge", "shell"}
)
_NO_TASKS = "`up` runs no schedulers or workers there"
_ON_A_HOST = "Type it as root on one of them, in /etc/rmqcluster"


def refuse_unless_built() -> None:
    """Raise WrongArgument unless the running command is in `RUN_HERE`."""
    if _verb() not in RUN_HERE:
        advice = {
            "app": _NO_TASKS,
            "dev": _NO_TASKS,
            "build": f"They need no image. Type:  {Command('up')}",
            "render": f"They have no stack file. Type:  {Command('up --plan')}",
            "start": f"Type:  {Command('up')}",
            "kill": "Type on the member's host:  systemctl kill --signal=SIGKILL rmqcluster",
        }
        raise _refusal(advice.get(_verb(), _ON_A_HOST))


def forward(target: SshTarget, endpoint: Endpoint = Endpoint.REDIS) -> int:
    """Run the present command line on one of the hosts, and return its exit code."""
    if endpoint is Endpoint.DATABASE:
        raise _refusal(_NO_TASKS)
    if endpoint is Endpoint.BROKERS:
        raise _refusal(
            f"It connects as an application: type it in another directory, with the settings of `{Command('env')}`"
        )
    if _verb() == "bundle":  # it would leave its file on the host
        raise _refusal(_ON_A_HOST)
    words = forwarding.command_line(click.get_current_context())
    with ended_in_order():
        code = target.run(words, terminal=forwarding.has_terminal() and sys.stderr.isatty())
    if code and (advice := target.how_to_start()):
        say(advice, err=True)
    return code


def _refusal(advice: str) -> WrongArgument:
    return WrongArgument(f"`{_verb()}` does not work on hosts over ssh. Nothing was done. {advice}")


def _verb() -> str:
    return str(click.get_current_context().find_root().invoked_subcommand)
