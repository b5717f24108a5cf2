"""The commands that change a cluster while it serves: `up`, `scale`, `restart`, `rotate` and `app`.

Each hands its work to `cli/demo`, `cli/hosts` or `cli/swarm`. Typed on a plain host itself, none of them works, so
`as_stack` raises an error there, whose advice is its second argument.
"""

from dataclasses import replace
from typing import Any

import click

from rmqcluster.base.commands import BUILD_UP, UP, Command
from rmqcluster.cli import rollout
from rmqcluster.cli.demo import app as demo_app
from rmqcluster.cli.demo import commands as demo
from rmqcluster.cli.lifecycle.refusals import as_stack, refuse_options
from rmqcluster.cli.rollout import PlanOptions, plan_options
from rmqcluster.cli.session import target_options
from rmqcluster.operate.targets.base import ClusterTarget
from rmqcluster.operate.targets.local import DemoTarget
from rmqcluster.operate.targets.over_ssh import SshTarget


@click.command()
@demo.shape_options
@rollout.reuse_secrets_option
@rollout.reclaim_volumes_option
@rollout.up_options
@target_options()
def up(target: ClusterTarget, options: PlanOptions, reuse_secrets: bool, reclaim_volumes: bool, **shape: Any) -> int:
    """Start the cluster, or roll out what has changed, one member at a time. Run it again if it is interrupted.

    Edit rabbitmq.conf, definitions.json or enabled_plugins in the cluster's directory first. The demo takes --nodes,
    --tasks, --rabbitmq, --tls and --quorum-vhosts; a stack has these settings in its .env.
    """
    if isinstance(target, DemoTarget):
        refuse_options("the demo", {"--reuse-secrets": "It keeps no secrets that were rotated out: leave it out"})
        refuse_options("the demo", {"--reclaim-volumes": "It has no .env to lose: leave it out"})
        return demo.bring_up(demo.requested(**shape), options)
    if isinstance(target, SshTarget):
        from rmqcluster.cli.hosts import changes as hosts

        refuse_options("hosts", hosts.advice_by_option())
        return hosts.up(target, replace(options, reuse_secrets=reuse_secrets), {})
    stack = as_stack(
        target,
        "start each member with  systemctl enable --now rmqcluster  and apply edited definitions with  "
        f"{Command('provision')}",
    )
    from rmqcluster.cli.swarm import changes

    advice_by_option = {
        "--nodes": f"Type:  {Command('scale N')}",
        "--tasks": f"Set TASKS to 1 or 0 in .env, then type:  {BUILD_UP}",
        "--rabbitmq": f"Set RABBITMQ_SERIES in .env, then type:  {BUILD_UP}",
        "--tls": f"Set TLS in .env, then type:  {UP}",
        "--quorum-vhosts": f"Set RMQCLUSTER_QUORUM_VHOSTS in .env, then type:  {UP}",
    }
    refuse_options("a stack", advice_by_option)
    return changes.roll_out(stack, replace(options, reuse_secrets=reuse_secrets, reclaim_volumes=reclaim_volumes), {})


@click.command()
@click.argument("size", metavar="1|3|5|7")
@plan_options
@target_options()
def scale(target: ClusterTarget, size: str, options: PlanOptions) -> int:
    """Grow or shrink to 1, 3, 5 or 7 members. A stack keeps the size in its .env."""
    if isinstance(target, DemoTarget):
        return demo.resize(size, options)
    if isinstance(target, SshTarget):
        from rmqcluster.cli.hosts import changes as hosts

        return hosts.resize(target, size, options)
    stack = as_stack(
        target,
        "set RMQCLUSTER_SIZE on the members that stay or join, and restart them one at a time. "
        f"After growing, type  {Command('rebalance --replicas')}  and after shrinking,  {Command('retire HOST...')}",
    )
    from rmqcluster.cli.swarm import changes

    return changes.resize(stack, size, options)


@click.command()
@plan_options
@target_options()
def restart(target: ClusterTarget, options: PlanOptions) -> int:
    """Restart the members one at a time, each once the previous one has caught up, without applying any edit.

    On a stack it asks first.
    """
    if isinstance(target, DemoTarget):
        return demo.restart_members(options)
    if isinstance(target, SshTarget):
        from rmqcluster.cli.hosts import changes as hosts

        return hosts.restart(target, options)
    drain = Command('drain "$(hostname -s)" --wait')
    stack = as_stack(
        target,
        f"type on one host after the other:  {drain} && systemctl restart rmqcluster && {Command('wait --whole')}",
    )
    from rmqcluster.cli.swarm import changes

    return changes.restart_members(stack, options)


@click.command()
@rollout.rotation_options
@plan_options
@target_options()
def rotate(target: ClusterTarget, names: tuple[str, ...], everything: bool, options: PlanOptions) -> int:
    """Replace secrets while the cluster serves. A stack gets the new values in its .env.

    NAME is cookie, accounts, redis, postgres, http-token, certificates, a stack's ca, or a variable such as
    MQ_APP1_PASS. Run it again if it is interrupted: it continues with the same values.
    """
    if isinstance(target, DemoTarget):
        return demo.rotate_secrets(names, everything, options)
    if isinstance(target, SshTarget):
        from rmqcluster.cli.hosts import changes as hosts

        return hosts.rotate(target, names, options, everything=everything)
    stack = as_stack(
        target,
        "change the secret in each member's settings, and restart the members one at a time. "
        f"For the Erlang cookie, first see:  {Command('switch-cookie --help')}",
    )
    from rmqcluster.cli.swarm.rotate import rotate_secrets

    return rotate_secrets(stack, names, everything, options)


@click.command()
@rollout.app_options
@rollout.consent_option
@target_options()
def app(
    target: ClusterTarget,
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
    if isinstance(target, DemoTarget):
        demo_app.run_app(modules, source, secrets, env_file)
        return 0
    stack = as_stack(target, f"install your code beside each worker, and see:  {Command('worker --help')}")
    from rmqcluster.cli.swarm import changes

    return changes.run_app(stack, modules, source, secrets, env_file, yes=yes)
