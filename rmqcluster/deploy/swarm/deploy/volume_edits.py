"""Finds edits of the stack's volumes. Docker uses a volume that exists as it is, whatever the stack file declares."""

import json
from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import Any

from rmqcluster.base.commands import DOWN, UP, shell_word
from rmqcluster.base.strict_json import parse_json
from rmqcluster.deploy.swarm import host_job
from rmqcluster.deploy.swarm.compose import by_hand, stack_file
from rmqcluster.deploy.swarm.compose.stack_label import ServiceChange
from rmqcluster.deploy.swarm.deploy.up import Prepared
from rmqcluster.deploy.swarm.deploy.validation import Validated
from rmqcluster.deploy.swarm.engine import containers
from rmqcluster.deploy.swarm.engine.client import Engine
from rmqcluster.deploy.swarm.facts import BROKER_ROLE, MEMBERS, POSTGRES_ROLE, Node, Service
from rmqcluster.deploy.swarm.project import preflight


def renamed(prepared: Prepared, service: Service) -> list[ServiceChange]:
    """Return a change for each of the service's volumes whose declaration now names another volume."""
    recorded = {}
    with suppress(ValueError, TypeError):
        recorded = dict(parse_json(service.labels.get(by_hand.VOLUMES_LABEL, "{}")))
    stack = prepared.largest
    changes = []
    for key in stack_file.sources(stack["services"][service.name], "volumes"):
        name = stack_file.docker_name(prepared.project.stack, key, stack["volumes"][key])
        if recorded.get(key, name) != name:
            changes.append(ServiceChange(f"volume {key}", recorded[key], name))
    return changes


def check(engine: Engine, prepared: Prepared, services: Mapping[str, Service]) -> Validated:
    """Return a problem for each edit of a volume that cannot be applied, and a warning for each unchecked volume."""
    problems = list(_abandoned_data(engine, prepared, services))
    warnings = []
    image = prepared.stack["services"][MEMBERS[0]]["image"]
    for name, declaration, node in _customised(engine, prepared, services):
        argv = host_job.command(host_job.compare_volume, name, json.dumps(_as_volume(declaration)))
        outcomes = containers.on_hosts(engine, prepared.project.stack, image, argv, containers.START_SECONDS, [node.id])
        outcome = outcomes.get(node.id)
        inspect = f"docker volume inspect {shell_word(name)}"
        if outcome and outcome.code == host_job.OTHER_VOLUME:
            problems.append(
                f"the volume {name} on {node.name} differs from its declaration in driver, driver_opts or labels, and "
                f"Docker cannot change a volume (see there: {inspect}). Undo the edit. Or run `{DOWN}`, copy the data "
                f"to a new volume with those options, declare that one's name, and run `{UP}`"
            )
        elif outcome is None or outcome.code not in (0, host_job.NO_VOLUME):
            warnings.append(
                f"whether the volume {name} on {node.name} is as declared is unknown "
                f"({outcome.err if outcome else 'no answer'}). See there:  {inspect}"
            )
    return Validated(problems=tuple(problems), warnings=tuple(warnings))


def _abandoned_data(engine: Engine, prepared: Prepared, services: Mapping[str, Service]) -> Iterator[str]:
    """Yield a refusal for each running member or database that would be moved to another volume."""
    for name, wanted in prepared.stack["services"].items():
        if name not in services or stack_file.role(wanted) not in (BROKER_ROLE, POSTGRES_ROLE):
            continue
        for change in renamed(prepared, services[name]):
            if any(task.runs for task in engine.tasks(services[name].id)):
                yield (
                    f"{change}: {name} would leave its data behind. Undo the edit. "
                    f"Or run `{DOWN}`, copy the data to the new volume, and run `{UP}`"
                )


def _customised(
    engine: Engine, prepared: Prepared, services: Mapping[str, Service]
) -> Iterator[tuple[str, Mapping[str, Any], Node]]:
    """Yield the name and declaration of each volume that has or had options, once for each host that may use it.

    A volume that is declared without any is not compared: the operator may have created it beforehand, with their own.
    """
    stack = prepared.stack
    deployed_with_options = {
        mount.get("Source")
        for service in services.values()
        for mount in service.spec.get("TaskTemplate", {}).get("ContainerSpec", {}).get("Mounts") or ()
        if (mount.get("VolumeOptions") or {}).get("DriverConfig")
    }
    for key, declaration in stack["volumes"].items():
        name = stack_file.docker_name(prepared.project.stack, key, declaration)
        has_options = _as_volume(declaration) != _as_volume({})
        if declaration.get("external") or not (has_options or name in deployed_with_options):
            continue
        users = [service for service in stack["services"].values() if key in stack_file.sources(service, "volumes")]
        for node in engine.nodes():
            if any(preflight.may_run(service, node) for service in users):
                yield name, declaration, node


def _as_volume(declaration: Mapping[str, Any]) -> dict[str, Any]:
    """Convert a volume's declaration to the form of Docker's API."""
    return {
        "Driver": declaration.get("driver") or "local",
        "Options": stack_file.as_strings(declaration.get("driver_opts")),
        "Labels": stack_file.as_strings(declaration.get("labels")),
    }
