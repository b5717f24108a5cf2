"""Finds what a new `.env` might change for the clients of data that is older than it.

`init` cannot know that its `.env` is for reclaimed or adopted volumes, and those do not tell how their cluster ran.
"""

from collections.abc import Iterator

from rmqcluster.base.config import parse, table
from rmqcluster.deploy.rollout.tls import TlsStage
from rmqcluster.deploy.swarm.deploy.up import Prepared
from rmqcluster.deploy.swarm.engine import volume_files
from rmqcluster.deploy.swarm.engine.client import Engine
from rmqcluster.deploy.swarm.facts import MEMBERS, EngineUnavailable
from rmqcluster.deploy.swarm.images import image_facts
from rmqcluster.deploy.swarm.project import preflight
from rmqcluster.deploy.swarm.project.wanted import Project
from rmqcluster.deploy.swarm.project.wiring import given

QUESTION = "This data is older than .env. Start it with those settings?"
_FIRST = MEMBERS[0]
MARKER = f"mnesia/rmqcluster/rabbit@{_FIRST}/marker.json"
FEATURE_FLAGS = f"mnesia/rabbit@{_FIRST}-feature_flags"  # every broker writes it at its first start


def warnings(engine: Engine, prepared: Prepared, *, is_reclaiming: bool) -> list[str]:
    """Return a line for each setting that the operator has to confirm before such data is started."""
    lines = list(_noticeable_settings(prepared.project))
    if not lines or engine.services(prepared.project.stack).keys() & set(MEMBERS):
        return []
    return lines if is_reclaiming or _may_be_adopting(engine, prepared) else []


def _noticeable_settings(project: Project) -> Iterator[str]:
    if project.wanted_tls is TlsStage.ONLY:
        yield "TLS=1 keeps the plain ports closed. If clients have used them, first set TLS=both or TLS=0 in .env"
    if given(project.variables, table.QUORUM_VHOSTS.name, parse.vhosts, ()):
        yield (
            f"{table.QUORUM_VHOSTS.name} makes durable queues quorum queues. If the cluster has run without it, "
            "first set it to none in .env"
        )


def _may_be_adopting(engine: Engine, prepared: Prepared) -> bool:
    """Tell whether the first member's volume is from outside the stack, with a broker's data but none of ours.

    One that cannot be read counts as such.
    """
    stack = prepared.project.stack
    service = prepared.stack["services"][_FIRST]
    volume = image_facts.member_volume(stack, prepared.stack, _FIRST)
    if volume is None or volume == f"{stack}_{_FIRST}_data":
        return False
    try:
        return any(
            not volume_files.read(engine, stack, service["image"], node, volume, [MARKER])
            and volume_files.read(engine, stack, service["image"], node, volume, [FEATURE_FLAGS])
            for node in preflight.hosts_for(service, engine.nodes())
        )
    except EngineUnavailable:
        return True
