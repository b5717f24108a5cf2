"""Gives a demo's member the commands that `status` gets by looking at the demo's processes. Pure."""

from dataclasses import replace

from rmqcluster.base.commands import DEMO, Advice, Command, DemoCommand
from rmqcluster.cluster.core.hosts import demo_number
from rmqcluster.cluster.status.model import Sources
from rmqcluster.cluster.status.picture import picture_of


def with_start_commands(sources: Sources) -> Sources:
    """Add the commands that start what is silent. On one machine, no network explains that, so it has stopped."""
    picture = picture_of(sources)
    running = {member.node for member in picture.members if member.running}
    silent = [node for node in picture.listed - running if picture.said(node) is None and demo_number(node)]
    if sources.store is None:
        stopped = [member.node for member in picture.members if member.running is False and member.node in silent]
        fix = sources.store_fix or Advice("start it: ", DEMO, written_for=sources.operator_shell)
        return replace(sources, store_fix=fix, start_commands=dict.fromkeys(stopped, DEMO))
    commands: dict[str, Command] = {node: DemoCommand(f"start {demo_number(node)}") for node in silent}
    return replace(sources, start_commands=commands)
