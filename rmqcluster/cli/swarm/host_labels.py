"""Offers to label the hosts before a stack's first `up`."""

import sys

from rmqcluster.cli import questions
from rmqcluster.cli.rollout import PlanOptions
from rmqcluster.cli.terminal import say
from rmqcluster.deploy.swarm.deploy import tls
from rmqcluster.deploy.swarm.engine.client import Engine
from rmqcluster.deploy.swarm.project import new_hosts
from rmqcluster.deploy.swarm.project.wanted import Project


def offer(engine: Engine, project: Project, options: PlanOptions) -> None:
    """Label three unlabelled hosts if the operator agrees. Otherwise, the checks of `up` print the commands."""
    can_agree = not options.only_plan and (options.yes or sys.stdin.isatty())
    if not can_agree or engine.swarm_trouble() or engine.services(project.stack):
        return
    stack = tls.settled(project, engine).render()
    proposal = new_hosts.proposed_labels(stack, engine.nodes())
    # Where data exists, as in a recreated Swarm, each member has to return to the host that has its volume.
    has_data = options.reclaim_volumes or any(volume.get("external") for volume in stack["volumes"].values())
    if not proposal or has_data or engine.has_volumes(project.stack):
        return
    say("The hosts need labels, which decide where each member and worker runs:")
    for node, labels in proposal:
        say(f"  {node.name}: {', '.join(labels)}")
    if options.yes or questions.confirm("Add these labels?", abort=False, err=True):
        for node, labels in proposal:
            engine.label_node(node.id, labels)
        say("The hosts are labelled.")
