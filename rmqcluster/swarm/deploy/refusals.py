"""Changes that no rolling update can apply to a running stack; they are refused before anything is changed."""

from collections.abc import Mapping

from rmqcluster.errors import OperationRefused
from rmqcluster.swarm.compose import stack_file
from rmqcluster.swarm.compose.stack_label import NOT_SET
from rmqcluster.swarm.deploy.inside import POSTGRES, REDIS, Inside, postgres_tool
from rmqcluster.swarm.facts import Service
from rmqcluster.swarm.project import tls_stages
from rmqcluster.swarm.project.wanted import Project
from rmqcluster.swarm.project.worker_wiring import KEY_PREFIX, SECRETS

_MEETING_PLACE = (
    *(f"environment.{name}: " for name in ("RMQCLUSTER_PREFIX", "REDIS_HOST", "REDIS_PORT")),
    "names.redis_url: ",
)
# What PostgreSQL's volume keeps, and where the description of its service has it.
_OF_FIRST_START = {
    "POSTGRES_PASS": "names.postgres_pass",
    "POSTGRES_USER": "environment.POSTGRES_USER",
    "POSTGRES_DB": "environment.POSTGRES_DB",
}


def login_changes(stack: stack_file.Stack, services: Mapping[str, Service]) -> list[str]:
    """The variables of PostgreSQL's login that its service has with another value."""
    if POSTGRES not in services.keys() & stack["services"].keys():
        return []
    found = services[POSTGRES].labels.get(stack_file.RENDERED_LABEL)
    lines = stack_file.differences(stack_file.described(stack, POSTGRES), found) or ()
    return [name for name, key in _OF_FIRST_START.items() if any(line.startswith(f"{key}: ") for line in lines)]


def first_start(stack: stack_file.Stack, services: Mapping[str, Service], inside: Inside) -> None:
    """PostgreSQL's volume keeps user, password and database of its first start: others have to exist in it already.

    Raises OperationRefused, while the old ones still open it.
    """
    changed = login_changes(stack, services)
    if changed in ([], ["POSTGRES_PASS"]):  # that alone is a rotation
        return
    new, options = stack["services"][POSTGRES]["environment"], {"POSTGRES_USER": "-U", "POSTGRES_DB": "-d"}
    login = [f"{options[name]}{new[name]}" for name in changed if name in options]
    said = inside.run(POSTGRES, postgres_tool("psql", *login, "-qAtc", "select 1"))  # with the password of now
    if said.code == 0 if "POSTGRES_PASS" in changed else "FATAL" in said.err:
        raise OperationRefused(
            f"{' and '.join(changed)} in .env differs from PostgreSQL's volume, which keeps those of its first start. "
            "Put the old one back; or change it there first (make postgres-cli, for the password: \\password), then "
            "type make up"
        )


def tls_with_rotation(stack: stack_file.Stack, services: Mapping[str, Service]) -> None:
    """Redis restarts before the members for new ports, and after them for a password. Raises OperationRefused."""
    if REDIS not in services.keys() & stack["services"].keys():
        return
    found = services[REDIS].labels.get(stack_file.RENDERED_LABEL)
    keys = {line.partition(": ")[0] for line in stack_file.differences(stack_file.described(stack, REDIS), found) or ()}
    if keys >= {"names.redis_pass", f"deploy.labels.{tls_stages.STAGE_LABEL}"}:
        raise OperationRefused(
            "TLS and REDIS_PASS cannot change at once. Finish one with make up, then begin the other"
        )


def lost_task_secrets(project: Project, stack: stack_file.Stack, services: Mapping[str, Service]) -> None:
    """The `.env` of this manager may be from before `swarm app`. Raises OperationRefused."""
    for name in () if project.variables.get(SECRETS) else sorted(stack["services"].keys() & services.keys()):
        found = services[name].labels.get(stack_file.RENDERED_LABEL)
        lines = stack_file.differences(stack_file.described(stack, name), found) or ()
        if any(line.startswith(f"names.{KEY_PREFIX}") and line.endswith(f"-> {NOT_SET}") for line in lines):
            raise OperationRefused(
                f"{name} has task secrets, and .env has no {SECRETS}. Copy .env and that directory from the manager "
                f"that deployed them. To remove them all, set {SECRETS} to an empty directory"
            )


def two_halves(stack: stack_file.Stack, services: Mapping[str, Service]) -> None:
    """With another network, Redis or prefix, updated members would not find the others.

    Raises OperationRefused.
    """
    networks = [f"names.{key}." for key in stack.get("networks", ())]
    for name in sorted(stack["services"].keys() & services.keys()):
        keys = (*networks, *(_MEETING_PLACE if name in stack_file.brokers(stack) else ()))
        found = services[name].labels.get(stack_file.RENDERED_LABEL)
        for line in stack_file.differences(stack_file.described(stack, name), found) or ():
            if line.startswith(keys) and not tls_stages.is_redis_port(line):
                raise OperationRefused(
                    f"{line}: members that differ in this do not find each other. Put the old one back, or accept an "
                    "outage:  make down up"
                )
