"""`clean` over ssh: removes from the hosts whatever `up` has put there, with the data of the members and Redis."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace

from rmqcluster.base.config import table
from rmqcluster.base.text import Say, printable
from rmqcluster.cli import stopping
from rmqcluster.cli.runner import Printout, Proposal, RunOptions, TypedName, carry_out
from rmqcluster.cli.terminal import say, waiting_for
from rmqcluster.deploy.hosts import layout
from rmqcluster.deploy.hosts.fleet import HostFleet
from rmqcluster.errors import ExitCode
from rmqcluster.operate.targets.over_ssh import SshTarget


def clean(target: SshTarget, typed_name: str | None, options: RunOptions) -> int:
    """List what is to be removed, ask for the name of the cluster's directory, and remove it."""
    project = target.project
    # Listed hosts beyond the cluster's size may have the data of former members.
    target.project = replace(project, variables={**project.variables, table.SIZE.name: str(len(project.listed_hosts))})
    fleet = target.fleet()
    with waiting_for("the hosts", say):
        fleet.contact_all(lock=not options.only_plan)
    if not fleet.hosts:
        fleet.require_all()
    # A host that `up` has never changed may have the data of a broker that is none of ours.
    ours = [name for name, facts in fleet.facts.items() if facts.cluster.cluster_id]
    paths = fleet.call_with_identity(ours, "belongings")
    outcome = stopping.outcome(target, is_deployed=bool(ours), removes_data=True) | {"paths": paths}

    def remove(_progress: Say) -> Printout:
        for unit in (layout.UNIT, layout.REDIS_UNIT):
            fleet.call(ours, "stop", unit)
        fleet.call_with_identity(ours, "remove_belongings")
        fleet.call(ours, "remove_rmqcluster")  # last, so that an interrupted command can be repeated
        if fleet.failures:
            advice = f"parts of {target.name} may be left. Type this again when every host answers"
            return Printout(advice, outcome, ExitCode.DEGRADED)
        return Printout(f"nothing of {target.name} is left on its hosts", outcome | {"done": True})

    name = target.directory.resolve().name
    prompt = "Type the name of the cluster's directory to continue"
    plan = Printout("\n".join(_plan_lines(target, fleet, paths)), outcome)
    return carry_out(
        Proposal(plan, remove, "the removal", [TypedName(prompt, name, typed_name, "--name NAME")]), options
    )


def _plan_lines(target: SshTarget, fleet: HostFleet, paths: Mapping[str, Sequence[str]]) -> Iterator[str]:
    yield f"This removes {target.name} and ALL ITS DATA: queues, messages, Redis and the hosts' secrets."
    for name in fleet.hosts:
        yield f"{name}:" if name in paths else f"{name} is left alone: `up` has put nothing on it."
        yield from (f"  {printable(path)}" for path in paths.get(name, ()))
    yield from (f"Not cleaned: {reason}" for reason in fleet.failures.values())
    yield "The packages, files that you have added on the hosts, and this directory stay."
