"""The commands that stop a cluster: `down` keeps its data, and `clean` removes it.

Hosts that were installed by hand support neither, so `as_stack` raises an error there, whose advice is its second
argument.
"""

from functools import partial

import click

from rmqcluster.base.commands import UP
from rmqcluster.base.text import Say
from rmqcluster.cli.lifecycle.refusals import as_stack
from rmqcluster.cli.runner import Printout, Proposal, Question, RunOptions, TypedName, carry_out, render, run_options
from rmqcluster.cli.session import json_option, target_options
from rmqcluster.deploy.demo import acts as demo_acts
from rmqcluster.errors import ExitCode, RmqclusterError
from rmqcluster.operate.targets.base import ClusterTarget
from rmqcluster.operate.targets.local import DemoTarget
from rmqcluster.operate.targets.over_ssh import SshTarget

DEMO_NAME = "demo"
STOP_ON_HOSTS = "type on each host:  systemctl stop rmqcluster"


@click.command()
@run_options
@json_option
@target_options()
def down(target: ClusterTarget, options: RunOptions) -> int:
    """Stop the cluster and keep its data; `up` starts it again. It asks first.

    A stack loses its services, network, configs and secrets, and keeps its volumes.
    """
    if isinstance(target, SshTarget):
        from rmqcluster.cli.hosts import changes as hosts

        return hosts.down(target, options)

    def stop(progress: Say) -> Printout:
        _stop(target, progress)
        return Printout(f"{target.name} is down; its data is kept. Back: {UP}", outcome | {"done": True})

    is_deployed = _is_deployed(target)
    outcome = {"target": target.name, "deployed": is_deployed, "removes_data": False, "done": False}
    if not is_deployed:
        message = f"{target.name} is not deployed: there is nothing to stop"
        return render(Printout(message, outcome | {"done": not options.only_plan}), options)
    if not isinstance(target, DemoTarget):
        from rmqcluster.cli.swarm.group import warn_of_guests, warn_of_unfinished_rotation

        stack = as_stack(target, STOP_ON_HOSTS)
        stack.require_ownership(stack.inside.engine)
        warn_of_unfinished_rotation(stack)
        warn_of_guests(stack)
    losses = _stop_losses(target) if options.is_plan_read else []
    plan = Printout("\n".join([f"This stops {target.name}; its data stays.", *losses]), outcome)
    return carry_out(Proposal(plan, stop, "the end of all its parts", [Question()]), options)


@click.command()
@click.option("--name", metavar="NAME", help="Confirm without a question, by giving the name that it would ask for.")
@partial(run_options, yes_help="Has no effect here. To confirm in a script, use --name.")
@json_option
@target_options()
def clean(target: ClusterTarget, name: str | None, options: RunOptions) -> int:
    """Stop the cluster and remove its data, on all hosts: every message and every row is lost.

    It asks for the stack's name, for the name of the directory of hosts over ssh, or for the word demo.
    """
    if isinstance(target, SshTarget):
        from rmqcluster.cli.hosts import cleaning

        return cleaning.clean(target, name, options)

    def remove(progress: Say) -> Printout:
        if _remove(target, progress):
            return Printout(f"nothing of {target.name} is left", outcome | {"done": True})
        advice = f"volumes of {target.name} may be left. Type this again when every host is up"
        return Printout(advice, outcome, ExitCode.DEGRADED)

    if isinstance(target, DemoTarget):
        confirmation = TypedName(f"Type {DEMO_NAME} to continue", DEMO_NAME, name, f"--name {DEMO_NAME}")
    else:
        stack = as_stack(target, f"{STOP_ON_HOSTS}  and then remove RabbitMQ's data directory, RABBITMQ_MNESIA_BASE")
        stack.require_ownership(stack.inside.engine, of_volumes=True)
        confirmation = TypedName("Type the stack's name to continue", stack.stack, name, "--name NAME")
    outcome = {"target": target.name, "deployed": _is_deployed(target), "removes_data": True, "done": False}
    plan = Printout(f"This removes {target.name} and ALL ITS DATA: queues, messages, Redis, PostgreSQL.", outcome)
    return carry_out(Proposal(plan, remove, "the end of all its parts", [confirmation]), options)


def _is_deployed(target: ClusterTarget) -> bool:
    """Tell whether the demo exists, even if it is stopped, or whether the stack has anything left but volumes."""
    if isinstance(target, DemoTarget):
        return demo_acts.is_there(target.directory)
    stack = as_stack(target, STOP_ON_HOSTS)
    from rmqcluster.deploy.swarm.deploy import acts

    return acts.is_there(stack.inside.engine, stack.stack)


def _stop_losses(target: ClusterTarget) -> list[str]:
    """Return a line for each queue that would lose transient messages. A failure to count does not prevent a stop."""
    from rmqcluster.cli.demo import changes as demo

    try:
        if isinstance(target, DemoTarget):
            return demo.stop_losses(target.directory)
        from rmqcluster.cli.swarm import changes

        return changes.stop_losses(as_stack(target, STOP_ON_HOSTS))
    except RmqclusterError:
        return ["Transient messages could not be counted, and any that classic queues have are lost."]


def _stop(target: ClusterTarget, progress: Say) -> None:
    if isinstance(target, DemoTarget):
        with demo_acts.exclusive(target.directory):
            demo_acts.stop(target.directory, progress)
        return
    stack = as_stack(target, STOP_ON_HOSTS)
    from rmqcluster.deploy.swarm.deploy import acts

    acts.down(stack.inside.engine, stack.stack, progress)


def _remove(target: ClusterTarget, progress: Say) -> bool:
    """Stop the cluster and remove its data. Return False if some data may be left."""
    if isinstance(target, DemoTarget):
        if demo_acts.is_there(target.directory):
            with demo_acts.exclusive(target.directory):
                demo_acts.down(target.directory, progress)
        return True
    stack = as_stack(target, STOP_ON_HOSTS)
    from rmqcluster.cli.swarm.group import remove_with_data

    return remove_with_data(stack, progress)
