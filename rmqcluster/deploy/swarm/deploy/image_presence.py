"""Checks that the other hosts have the images that are in no registry, before a service needs one there."""

from collections import defaultdict
from collections.abc import Mapping

from rmqcluster.base.commands import BUILD_UP, UP
from rmqcluster.deploy.swarm.deploy import database_host
from rmqcluster.deploy.swarm.deploy.inside import POSTGRES
from rmqcluster.deploy.swarm.deploy.up import Prepared
from rmqcluster.deploy.swarm.deploy.validation import Validated
from rmqcluster.deploy.swarm.engine import containers
from rmqcluster.deploy.swarm.engine.client import Engine
from rmqcluster.deploy.swarm.facts import Service
from rmqcluster.deploy.swarm.project import preflight


def check(engine: Engine, prepared: Prepared, services: Mapping[str, Service]) -> Validated:
    """Return problems if a host rejects an image that it may have to run, and a warning for hosts that do not tell."""
    names = {image.reference: image.name for image in prepared.chosen if image.is_local}
    needed = {image: hosts for image, hosts in _newly_needed(engine, prepared, services).items() if image in names}
    if not needed:
        return Validated()
    trials = containers.try_images(engine, prepared.project.stack, needed)
    problems = []
    warnings = []
    for node in engine.nodes():
        tasks = {names[image]: trials[image].get(node.id) for image, hosts in needed.items() if node.id in hosts}
        if rejected := {name: task.words for name, task in tasks.items() if task and task.state == "rejected"}:
            reason = next(iter(rejected.values()))
            problems.append(f"{node.name} cannot get {', '.join(rejected)}, which no registry has ({reason}). Type:")
            problems.append(f"  {preflight.load_command(list(rejected), node.name)}")
        if unknown := [name for name, task in tasks.items() if task is None]:
            advice = preflight.to_load(unknown, [node], engine.my_node(), everywhere=True)
            warnings.append(f"{node.name} did not tell which images it has, and {advice}")
    if problems:
        problems.append(f"Then run `{UP}` again ({preflight.SAME_STORE})")
        problems.append(f"Or set REGISTRY in .env, and type:  {BUILD_UP}")
    return Validated(problems=tuple(problems), warnings=tuple(warnings))


def _newly_needed(engine: Engine, prepared: Prepared, services: Mapping[str, Service]) -> dict[str, set[str]]:
    """Return, by image, the ids of the other hosts on which a service may run it only after this deployment."""
    own_node = engine.my_node()
    other_nodes = [node for node in engine.nodes() if node.id != own_node]
    needed = defaultdict(set)
    for name, wanted in prepared.stack["services"].items():
        if wanted["deploy"].get("replicas") == 0 or not preflight.is_placement_known(wanted):
            continue
        deployed = services.get(name)
        tie = database_host.tied_to(deployed) if deployed and name == POSTGRES else set()
        stays_on = [node for node in preflight.hosts_for(wanted, engine.nodes()) if node.id in tie] if tie else []
        for node in (node for node in other_nodes if node in stays_on or not stays_on):
            is_as_before = (
                deployed and deployed.image == wanted["image"] and preflight.fulfils(node, deployed.constraints)
            )
            if preflight.may_run(wanted, node) and not is_as_before:
                needed[wanted["image"]].add(node.id)
    return needed
