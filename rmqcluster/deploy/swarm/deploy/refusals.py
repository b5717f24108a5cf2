"""Refuses, before anything is changed, the changes that a rolling update cannot apply to a stack, or not safely.

Most checks compare a wanted service with the label that records what it was deployed from. A difference has a dotted
key, such as `environment.REDIS_HOST`; `names.KEY` stands for the content of a secret, config or network. Such a check
returns the message for the first problem that it finds, or None if it has no objection.
"""

from collections.abc import Collection, Iterator, Mapping
from itertools import permutations

from rmqcluster.base.commands import DOWN_UP, UP, Command
from rmqcluster.deploy.swarm import host_job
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
# Members find each other through Redis, so they all have to agree on these.
_MEETING_PLACE = ("environment.RMQCLUSTER_PREFIX", "environment.REDIS_HOST", _REDIS_PORT, "names.redis_url")
# A member may move between the plain and the TLS port of the stack's Redis, which listens on both by then.
_PORT_MOVES = [ServiceChange(_REDIS_PORT, *sides) for sides in permutations((NOT_SET, str(REDIS_PORTS.tls)))]
# The variables that PostgreSQL's volume keeps from its first start, each with its key in the service's
# description.
_OF_FIRST_START = {
    "POSTGRES_PASS": "names.postgres_pass",
    "POSTGRES_USER": "environment.POSTGRES_USER",
    "POSTGRES_DB": "environment.POSTGRES_DB",
}
# For each of those that names something in PostgreSQL, the query that lists the existing names.
_EXISTING_NAMES = {"POSTGRES_USER": "select rolname from pg_roles", "POSTGRES_DB": "select datname from pg_database"}


def refusals(prepared: Prepared, services: Mapping[str, Service], inside: Inside) -> Iterator[str]:
    """Yield the reasons why the wanted stack cannot be rolled out over the deployed `services`."""
    engine = inside.engine
    project = prepared.project
    stack = prepared.stack
    reasons = (
        _cluster_split(stack, services),
        _tls_with_rotation(stack, services),
        _lost_task_secrets(project, stack, services),
        _lost_env_file(project, stack, services),
        _first_start(stack, services, inside),
        reclaim.refusal(engine, prepared, services),
    )
    yield from filter(None, reasons)
    yield from _stranded_guests(engine, project.stack, stack, services)
    yield from _changed_modes(project.stack, stack, services)
    yield from _changed_drivers(engine, project.stack, stack)
    yield from rotation.refusals(prepared, services)
    yield from image_facts.refusals(engine, prepared.given, stack, services)
    yield from _external_volumes(engine, project.stack, stack, services)


def _differences(stack: stack_file.Stack, services: Mapping[str, Service], name: str) -> list[ServiceChange]:
    """Return how a service would change: nothing if it is new, no longer wanted, or was deployed by other means."""
    if name not in services or name not in stack["services"]:
        return []
    label = services[name].labels.get(stack_file.RENDERED_LABEL)
    return stack_file.differences(stack_file.described(stack, name), label) or []


def login_changes(stack: stack_file.Stack, services: Mapping[str, Service]) -> list[str]:
    """Return the variables of PostgreSQL's login whose values differ between the deployed and the wanted service."""
    changed = {change.key for change in _differences(stack, services, POSTGRES)}
    return [name for name, key in _OF_FIRST_START.items() if key in changed]


def _first_start(stack: stack_file.Stack, services: Mapping[str, Service], inside: Inside) -> str | None:
    """Refuse a new login for PostgreSQL if a trial shows that its volume does not have it.

    The volume keeps the user, password and database of its first start, so others have to be created there first.
    """
    changed = login_changes(stack, services)
    if changed in ([], ["POSTGRES_PASS"]):  # a new password alone is a rotation
        return None
    environment = stack["services"][POSTGRES]["environment"]
    options = {"POSTGRES_USER": "-U", "POSTGRES_DB": "-d"}
    login = [f"{options[name]}{environment[name]}" for name in changed if name in options]
    result = inside.run(POSTGRES, postgres_tool("psql", *login, "-qAtc", "select 1"))  # this uses the deployed password
    # If the password changes too, a login with the old one shows that the volume does not have the new one yet.
    is_out_of_step = result.code == 0 if "POSTGRES_PASS" in changed else "FATAL" in result.err
    if "POSTGRES_PASS" in changed and not is_out_of_step:
        # A failed login proves nothing then: PostgreSQL refuses an unknown user just as it does a wrong password.
        changed = [name for name in changed if name in options and _is_missing(inside, name, environment[name])]
        is_out_of_step = bool(changed)
    if is_out_of_step:
        return (
            f"{' and '.join(changed)} in .env differs from PostgreSQL's volume, which keeps those of its first start. "
            f"Put the old one back; or change it there first, in  {Command('shell postgres')}  "
            f"(for the password: \\password), then type {UP}"
        )
    return None


def _is_missing(inside: Inside, variable: str, value: str) -> bool:
    """Tell whether PostgreSQL, asked with the deployed login, proves to lack this user or database.

    If that login fails, nothing is proven: the change may be what corrects it.
    """
    result = inside.run(POSTGRES, postgres_tool("psql", "-qAtc", _EXISTING_NAMES[variable]))
    return result.code == 0 and value not in result.out.splitlines()


def _tls_with_rotation(stack: stack_file.Stack, services: Mapping[str, Service]) -> str | None:
    """Refuse to change TLS and Redis' password at once.

    Redis has to restart before the members to open new ports, but after them for a new password.
    """
    if {change.key for change in _differences(stack, services, REDIS)} >= {"names.redis_pass", TLS_STAGE}:
        return f"TLS and REDIS_PASS cannot change at once. Finish one with {UP} and then begin the other"
    return None


def _lost_task_secrets(project: Project, stack: stack_file.Stack, services: Mapping[str, Service]) -> str | None:
    """Refuse to remove the workers' task secrets just because `.env` does not mention them.

    This manager's `.env` may be from before `app` was run.
    """
    for name in () if project.variables.get(SECRETS) else sorted(services):
        removed = [change.key for change in _differences(stack, services, name) if change.after is NOT_SET]
        if any(key.startswith(f"names.{KEY_PREFIX}") for key in removed):
            return (
                f"{name} has task secrets, and .env has no {SECRETS}. Copy .env and that directory from the manager "
                f"that deployed them. To remove them all, set {SECRETS} to an empty directory"
            )
    return None


def _lost_env_file(project: Project, stack: stack_file.Stack, services: Mapping[str, Service]) -> str | None:
    """Refuse to remove the application's variables from the workers just because `.env` does not name their file."""
    for name in () if project.variables.get(ENV_FILE) else sorted(services):
        removed = [change.key for change in _differences(stack, services, name) if change.after is NOT_SET]
        if f"names.{ENV_FILE_KEY}" in removed:
            return (
                f"{name} has the application's variables, and .env has no {ENV_FILE}. Copy .env and that file from "
                f"the manager that deployed them. To remove them all, set {ENV_FILE} to an empty file"
            )
    return None


def _cluster_split(stack: stack_file.Stack, services: Mapping[str, Service]) -> str | None:
    """Refuse a move to another network, Redis or key prefix: updated members would not find the others."""
    networks = {f"names.{key}.{field}" for key in stack.get("networks", ()) for field in ("name", "external")}
    for name in sorted(services):
        keys = _MEETING_PLACE if name in stack_file.brokers(stack) else ()
        for change in _differences(stack, services, name):
            if (change.key in keys or change.key in networks) and change not in _PORT_MOVES:
                return (
                    f"{change}: members that differ in this do not find each other. Put the old one back, or accept an "
                    f"outage:  {DOWN_UP}"
                )
    return None


def _stranded_guests(
    engine: Engine, stack_name: str, stack: stack_file.Stack, services: Mapping[str, Service]
) -> Iterator[str]:
    """Add to the refusal of a move to another network what would stay behind on the old one."""
    if not _cluster_split(stack, services):
        return
    wanted = {stack_file.docker_name(stack_name, *network) for network in stack_file.used_networks(stack).items()}
    for network in engine.network_details(stack_name):
        if network["Name"] not in wanted and (guests := engine.network_guests(network["Id"], stack_name)):
            names = ", ".join(map(str, guests))
            yield f"attached to {network['Name']}, and cut off until you attach them to the new network: {names}"


def _changed_modes(stack_name: str, stack: stack_file.Stack, services: Mapping[str, Service]) -> Iterator[str]:
    """Yield a refusal for each service that would change its mode, such as from replicated to global."""
    for name in sorted(services.keys() & stack["services"].keys()):
        wanted = stack["services"][name]["deploy"].get("mode", "replicated")
        live_modes = [mode.lower() for mode in services[name].spec.get("Mode", ())]
        if live_modes and wanted.replace("-", "") not in live_modes:
            yield (
                f"Docker cannot change the mode of {name} to {wanted} in place. Undo the edit, or accept that "
                f"service's outage:  docker service rm {stack_name}_{name} && {UP}"
            )


def _changed_drivers(engine: Engine, stack_name: str, stack: stack_file.Stack) -> Iterator[str]:
    """Yield a refusal for each secret or config that exists with other drivers than the wanted ones."""
    for kind in ("secrets", "configs"):
        specs = engine.stored_specs(stack_name, kind)
        for key, declaration in stack[kind].items():
            spec = specs.get(stack_file.docker_name(stack_name, key, declaration))
            if spec is None or declaration.get("external"):
                continue
            driver = spec.get("Driver") or {}
            live = (driver.get("Name", ""), driver.get("Options") or {}, (spec.get("Templating") or {}).get("Name", ""))
            options = stack_file.as_strings(declaration.get("driver_opts")) if declaration.get("driver") else {}
            if live != (declaration.get("driver", ""), options, declaration.get("template_driver", "")):
                yield (
                    f"{kind}.{key}: Docker cannot change driver, driver_opts or template_driver in place. "
                    "Undo the edit, or declare a new name too"
                )


def _external_volumes(
    engine: Engine, stack_name: str, stack: stack_file.Stack, deployed: Collection[str]
) -> Iterator[str]:
    """Yield a refusal for each external volume of a new member that is not confirmed to exist and be unused.

    Swarm would create a missing volume, and share one that is in use. Each ready host on which the member may run
    is asked.
    """
    for member in (broker for broker in stack_file.brokers(stack) if broker not in deployed):
        service = stack["services"][member]
        constraints = (service["deploy"].get("placement") or {}).get("constraints") or ()
        keys = [mount.get("source") for mount in service.get("volumes") or ()]
        declared = {key: (stack.get("volumes") or {}).get(key) or {} for key in keys}
        external = (entry.get("name") or key for key, entry in declared.items() if entry.get("external"))
        for volume in external:
            argv = host_job.command(host_job.check_unused, volume)
            for node in (host for host in engine.nodes() if host.is_ready and preflight.fulfils(host, constraints)):
                outcomes = containers.on_hosts(engine, stack_name, service["image"], argv, ANSWER_SECONDS, [node.id])
                outcome = outcomes.get(node.id)
                if outcome is None or outcome.code != 0:
                    reason = outcome.err if outcome else "no answer"
                    yield (
                        f"the external volume {volume} of {member} has to exist on {node.name}, unused by any running "
                        f"container, and that was not confirmed ({reason}). There, see: "
                        f"docker volume inspect {volume}; docker ps --filter volume={volume}"
                    )
