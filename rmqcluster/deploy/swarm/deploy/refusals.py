"""Changes that no rolling update can apply to a stack; they are refused before anything is changed."""

from collections.abc import Collection, Iterator, Mapping
from itertools import permutations

from rmqcluster.base.commands import DOWN_UP, UP, Command
from rmqcluster.deploy.swarm import volumes
from rmqcluster.deploy.swarm.compose import stack_file
from rmqcluster.deploy.swarm.compose.stack_label import NOT_SET, ServiceChange
from rmqcluster.deploy.swarm.deploy import reclaim, rotation
from rmqcluster.deploy.swarm.deploy.changes import TLS_STAGE
from rmqcluster.deploy.swarm.deploy.inside import POSTGRES, REDIS, Inside, postgres_tool
from rmqcluster.deploy.swarm.deploy.up import Prepared
from rmqcluster.deploy.swarm.engine import containers
from rmqcluster.deploy.swarm.engine.client import Engine
from rmqcluster.deploy.swarm.facts import Service
from rmqcluster.deploy.swarm.images import image_facts
from rmqcluster.deploy.swarm.project import preflight
from rmqcluster.deploy.swarm.project.ports import REDIS_PORTS
from rmqcluster.deploy.swarm.project.wanted import Project
from rmqcluster.deploy.swarm.project.worker_wiring import ENV_FILE, ENV_FILE_KEY, KEY_PREFIX, SECRETS

ANSWER_SECONDS = 90.0
_REDIS_PORT = "environment.REDIS_PORT"
_MEETING_PLACE = ("environment.RMQCLUSTER_PREFIX", "environment.REDIS_HOST", _REDIS_PORT, "names.redis_url")
# A member may move between the two ports of the stack's Redis, which has both by then.
_PORT_MOVES = [ServiceChange(_REDIS_PORT, *sides) for sides in permutations((NOT_SET, str(REDIS_PORTS.tls)))]
# What PostgreSQL's volume keeps, and where the description of its service has it.
_OF_FIRST_START = {
    "POSTGRES_PASS": "names.postgres_pass",
    "POSTGRES_USER": "environment.POSTGRES_USER",
    "POSTGRES_DB": "environment.POSTGRES_DB",
}


def refusals(prepared: Prepared, services: Mapping[str, Service], inside: Inside) -> Iterator[str]:
    engine, project, stack = inside.engine, prepared.project, prepared.stack
    own = (
        _cluster_split(stack, services),
        _tls_with_rotation(stack, services),
        _lost_task_secrets(project, stack, services),
        _lost_env_file(project, stack, services),
        _first_start(stack, services, inside),
        reclaim.refusal(engine, prepared, services),
    )
    yield from filter(None, own)
    yield from rotation.refusals(prepared, services)
    yield from image_facts.refusals(engine, prepared.given, stack, services)
    yield from _external_volumes(engine, project.stack, stack, services)


def _differences(stack: stack_file.Stack, services: Mapping[str, Service], name: str) -> list[ServiceChange]:
    """Nothing for a service that is new or no longer wanted, or was deployed by other means."""
    if name not in services or name not in stack["services"]:
        return []
    label = services[name].labels.get(stack_file.RENDERED_LABEL)
    return stack_file.differences(stack_file.described(stack, name), label) or []


def login_changes(stack: stack_file.Stack, services: Mapping[str, Service]) -> list[str]:
    """The variables of PostgreSQL's login that its service has with another value."""
    changed = {change.key for change in _differences(stack, services, POSTGRES)}
    return [name for name, key in _OF_FIRST_START.items() if key in changed]


def _first_start(stack: stack_file.Stack, services: Mapping[str, Service], inside: Inside) -> str | None:
    """PostgreSQL's volume keeps user, password and database of its first start: others have to exist in it already."""
    changed = login_changes(stack, services)
    if changed in ([], ["POSTGRES_PASS"]):  # that alone is a rotation
        return None
    new, options = stack["services"][POSTGRES]["environment"], {"POSTGRES_USER": "-U", "POSTGRES_DB": "-d"}
    login = [f"{options[name]}{new[name]}" for name in changed if name in options]
    said = inside.run(POSTGRES, postgres_tool("psql", *login, "-qAtc", "select 1"))  # with the password of now
    if said.code == 0 if "POSTGRES_PASS" in changed else "FATAL" in said.err:
        return (
            f"{' and '.join(changed)} in .env differs from PostgreSQL's volume, which keeps those of its first start. "
            f"Put the old one back; or change it there first, in  {Command('shell postgres')}  "
            f"(for the password: \\password), then type {UP}"
        )
    return None


def _tls_with_rotation(stack: stack_file.Stack, services: Mapping[str, Service]) -> str | None:
    """Redis restarts before the members for new ports, and after them for a password."""
    if {change.key for change in _differences(stack, services, REDIS)} >= {"names.redis_pass", TLS_STAGE}:
        return f"TLS and REDIS_PASS cannot change at once. Finish one with {UP} and then begin the other"
    return None


def _lost_task_secrets(project: Project, stack: stack_file.Stack, services: Mapping[str, Service]) -> str | None:
    """The `.env` of this manager may be from before `swarm app`."""
    for name in () if project.variables.get(SECRETS) else sorted(services):
        removed = [change.key for change in _differences(stack, services, name) if change.after is NOT_SET]
        if any(key.startswith(f"names.{KEY_PREFIX}") for key in removed):
            return (
                f"{name} has task secrets, and .env has no {SECRETS}. Copy .env and that directory from the manager "
                f"that deployed them. To remove them all, set {SECRETS} to an empty directory"
            )
    return None


def _lost_env_file(project: Project, stack: stack_file.Stack, services: Mapping[str, Service]) -> str | None:
    for name in () if project.variables.get(ENV_FILE) else sorted(services):
        removed = [change.key for change in _differences(stack, services, name) if change.after is NOT_SET]
        if f"names.{ENV_FILE_KEY}" in removed:
            return (
                f"{name} has the application's variables, and .env has no {ENV_FILE}. Copy .env and that file from "
                f"the manager that deployed them. To remove them all, set {ENV_FILE} to an empty file"
            )
    return None


def _cluster_split(stack: stack_file.Stack, services: Mapping[str, Service]) -> str | None:
    """With another network, Redis or prefix, updated members would not find the others."""
    networks = tuple(f"names.{key}." for key in stack.get("networks", ()))
    for name in sorted(services):
        keys = _MEETING_PLACE if name in stack_file.brokers(stack) else ()
        for change in _differences(stack, services, name):
            if (change.key in keys or change.key.startswith(networks)) and change not in _PORT_MOVES:
                return (
                    f"{change}: members that differ in this do not find each other. Put the old one back, or accept an "
                    f"outage:  {DOWN_UP}"
                )
    return None


def _external_volumes(engine: Engine, name: str, stack: stack_file.Stack, deployed: Collection[str]) -> Iterator[str]:
    """Swarm would create a missing one, and share one that is in use. Each host that may get such a member is asked."""
    for member in (one for one in stack_file.brokers(stack) if one not in deployed):
        service = stack["services"][member]
        constraints = (service["deploy"].get("placement") or {}).get("constraints") or ()
        keys = [one.get("source") for one in service.get("volumes") or ()]
        declared = {key: (stack.get("volumes") or {}).get(key) or {} for key in keys}
        for volume in (one.get("name") or key for key, one in declared.items() if one.get("external")):
            argv = ["python3", "-m", volumes.MODULE, volumes.IS_FREE, volume]
            for node in (one for one in engine.nodes() if one.is_ready and preflight.fulfils(one, constraints)):
                said = containers.on_hosts(engine, name, service["image"], argv, ANSWER_SECONDS, [node.id]).get(node.id)
                if said is None or said.code != 0:
                    yield (
                        f"the external volume {volume} of {member} has to exist on {node.name}, unused by any running "
                        f"container, and that was not confirmed ({said.err if said else 'no answer'}). There, see: "
                        f"docker volume inspect {volume}; docker ps --filter volume={volume}"
                    )
