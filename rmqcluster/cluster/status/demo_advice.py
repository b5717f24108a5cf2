"""Decides which commands start the stopped parts of a demo, for `status` and for a member's page alike. Pure."""

from dataclasses import dataclass, replace

from rmqcluster.base.commands import DEMO, Advice, DemoCommand
from rmqcluster.cluster.core.hosts import demo_number
from rmqcluster.cluster.status.model import Sources
from rmqcluster.cluster.status.picture import picture_of


@dataclass(frozen=True, slots=True)
class StoppedParts:
    """The parts of a demo that do not run."""

    members: frozenset[str]
    redis: bool
    epmd: bool = False


def with_start_commands(sources: Sources, stopped: StoppedParts | None = None) -> Sources:
    """Add the commands that start what has stopped. A member cannot see the processes, so it gives no `stopped`."""
    stopped = stopped or _silent_parts(sources)
    if stopped.redis:
        sources = replace(sources, store_fix=Advice("start it: ", DEMO, written_for=sources.operator_shell))
    needs_up = stopped.redis or stopped.epmd
    commands = {node: DEMO if needs_up else DemoCommand(f"start {demo_number(node)}") for node in stopped.members}
    return replace(sources, start_commands=commands)


def _silent_parts(sources: Sources) -> StoppedParts:
    """Return the parts that are silent. On one machine, no network explains that, so they have stopped."""
    picture = picture_of(sources)
    has_redis = sources.store is not None
    # Without Redis, every other supervisor is silent, so only the brokers' views count.
    down = {member.node for member in picture.members if member.running is False or (has_redis and not member.running)}
    members = frozenset(node for node in picture.listed & down if picture.said(node) is None and demo_number(node))
    return StoppedParts(members, redis=not has_redis and sources.store_unreachable)
