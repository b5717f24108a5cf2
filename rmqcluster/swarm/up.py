"""From an initialised Swarm to a healthy stack; on a running one, from the old description to the new one."""

import socket
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass

from rmqcluster.errors import CommandFailed, ConfigurationError
from rmqcluster.swarm import containers, images, preflight, refusals, settings, stack_file
from rmqcluster.swarm.engine import Engine
from rmqcluster.swarm.facts import BROKER_ROLE, ROLE_LABEL, Service
from rmqcluster.swarm.images import Chosen
from rmqcluster.swarm.inside import POSTGRES, Inside, postgres_tool
from rmqcluster.swarm.project import Project, brokers
from rmqcluster.swarm.replacements import replaced
from rmqcluster.swarm.rolling_update import await_replication, roll
from rmqcluster.swarm.service_progress import Say, await_running

RUN_SECONDS = 300.0
HEALTHY_SECONDS = 300.0
PORT_SECONDS = 1.0  # until a silent port counts as free
NOFILE, NOFILE_WANTED = "BROKER_NOFILE", 65536
LINES_MAX = 12  # of one service's differences
LINE_MAX = 160


@dataclass(frozen=True, slots=True)
class Prepared:
    """A project with what depends on this Swarm: images by digest or id, limits."""

    project: Project
    chosen: tuple[Chosen, ...]
    stack: stack_file.Stack


def prepare(project: Project, engine: Engine) -> Prepared:
    """Check all prerequisites. Raises ConfigurationError with all that are missing and their fixes."""
    if any(map(_signs_nothing, engine.services(project.stack).values())):
        raise ConfigurationError(
            f"the members of stack {project.stack} run an older rmqcluster that does not sign what it writes to Redis. "
            "Old and new ones do not trust each other, so they cannot be replaced one by one. Run `make down`, then "
            "`make up`: the volumes stay, with all messages, and the cluster is unavailable for about a minute"
        )
    chosen, missing = images.choose(project.variables, engine.image, has_tasks=project.has_tasks)
    project = project.having({one.variable: one.reference for one in chosen})
    stack = check(project, engine, missing)
    if NOFILE not in project.variables:
        limit = containers.open_files_limit(engine, next(one.reference for one in chosen if one.variable == "IMAGE"))
        project = project.having({NOFILE: str(min(NOFILE_WANTED, limit))})
        stack = project.render()
    return Prepared(project, tuple(chosen), stack)


def _signs_nothing(service: Service) -> bool:
    """Is this a member of a version that did not sign records? Back then Redis had no separate user for the members."""
    if service.labels.get(ROLE_LABEL) != BROKER_ROLE:
        return False
    return '"REDIS_USER":' not in service.labels.get(stack_file.RENDERED_LABEL, "")


def check(project: Project, engine: Engine, missing_images: Sequence[str] = ()) -> stack_file.Stack:
    """Swarm, secrets, placements, settings; the stack as it would be. Raises ConfigurationError, as `prepare`."""
    trouble = engine.swarm_trouble()
    if trouble:
        raise ConfigurationError(f"not ready: {trouble}")
    stack, nodes = project.render(), engine.nodes()
    missing = [*preflight.secrets(project.without_secrets()), *preflight.images(missing_images)]
    missing += preflight.placements(stack["services"], nodes, single_host=project.is_single_host)
    missing += preflight.one_host(nodes) if project.is_single_host else []
    missing += preflight.names(project.stack, project.network, engine.network_owners(project.network))
    held = {name: one.ports.values() for name, one in engine.services(project.stack).items()}
    missing += preflight.ports(stack["services"], nodes, held, answers)
    if missing:
        raise ConfigurationError("\n".join(["not ready:", *(f"  {one.what}. Type:  {one.fix}" for one in missing)]))
    settings.check(project, stack)
    return stack


def answers(host: str, port: int) -> bool:
    """Does anything there accept connections?"""
    with suppress(OSError), socket.create_connection((host, port), PORT_SECONDS):
        return True
    return False


def broker_image(project: Project, engine: Engine) -> str:
    """The image that the members run, else their image on this host. Raises ConfigurationError."""
    services = engine.services(project.stack).values()
    deployed = [one.image for one in services if one.labels.get(ROLE_LABEL) == BROKER_ROLE]
    chosen, _ = images.choose(project.variables, engine.image)
    found = [*deployed, *(one.reference for one in chosen if one.variable == "IMAGE")]
    if not found:
        raise ConfigurationError(
            "this host does not have the members' image, which is needed for this. Type:  make build"
        )
    return found[0]


def up(prepared: Prepared, engine: Engine, inside: Inside, say: Say) -> None:
    """Deploy what differs and wait until all is healthy. Raises NotRunning, NotReplicated, CommandFailed."""
    project, stack = prepared.project, stack_file.marked(prepared.stack)
    name, services = project.stack, engine.services(project.stack)
    _say_images(prepared, engine, say)
    if services:
        refusals.changed_secrets(project, engine)
        refusals.two_halves(prepared.stack, services)
        refusals.first_start(prepared.stack, services, inside)
    _make_secrets(project, engine)
    everything = list(stack["services"])
    changed = [one for one in everything if one in services and _changes(prepared, services[one], say)]
    absent = [one for one in everything if one not in services]
    directory = str(project.directory)
    if absent:
        say(f"deploying {', '.join(absent)}")
    rolled = [one for one in changed if one in brokers(stack)]
    at_once = [one for one in everything if one not in rolled]

    def deploy(*some: str) -> None:
        engine.deploy(name, stack_file.text(stack_file.part(stack, some)), directory)

    old: dict[str, str] = {}
    together = [*absent, *(one for one in changed if one not in rolled)]
    if together:  # and nothing else: a broker that was changed by hand would be restarted outside the rolling update
        old = replaced(engine, name, together, lambda: deploy(*together))
    elif not changed:
        say("the running stack is up to date")
    await_running(engine, name, at_once, RUN_SECONDS, say, old)
    if rolled:
        roll(engine, name, rolled, deploy, inside, say)
    await_replication(inside, say, "for the cluster", HEALTHY_SECONDS)
    _remove_old_names(project, stack, engine)
    if POSTGRES in together:
        _log_in_to_postgres(inside)


def _log_in_to_postgres(inside: Inside) -> None:
    """Its volume may be older: the user, password and database of the first start stay."""
    said = inside.run(POSTGRES, postgres_tool("psql", "-qAtc", "select 1"))
    if said.code != 0:
        raise CommandFailed(
            f"PostgreSQL runs, but the login in .env does not work: {said.err.strip()}. Its volume keeps the "
            "POSTGRES_USER, POSTGRES_PASS and POSTGRES_DB of its first start: put those back and type make up"
        )


def _changes(prepared: Prepared, service: Service, say: Say) -> bool:
    name = service.name
    if service.replicas == 0:
        say(f"{name}: was scaled to zero: it is deployed again")
        return True
    found = service.labels.get(stack_file.RENDERED_LABEL)
    lines = stack_file.differences(stack_file.described(prepared.stack, name), found)
    if lines is None:
        say(f"{name}: differs, or was deployed by other means: it is deployed again")
        return True
    if lines:
        say(f"{name}: differs")
        for line in lines[:LINES_MAX]:
            say(f"    {line[:LINE_MAX]}")
        if len(lines) > LINES_MAX:
            say(f"    and {len(lines) - LINES_MAX} more")
    return bool(lines)


def _say_images(prepared: Prepared, engine: Engine, say: Say) -> None:
    for one in prepared.chosen:
        if one.is_standin:
            say(f"{one.variable}: {one.name}, a stand-in from Debian packages for the official image")
    loaded = [one.name for one in prepared.chosen if one.is_local]
    words = preflight.to_load(loaded, engine.nodes(), engine.my_node())
    if words:
        say(words)


def _make_secrets(project: Project, engine: Engine) -> None:
    there = engine.secrets(project.stack)
    for name, value in project.secrets().items():
        if name not in there:
            engine.make_secret(project.stack, name, value)


def _remove_old_names(project: Project, stack: stack_file.Stack, engine: Engine) -> None:
    """Remove old versions of secrets and configs that no service uses any more."""
    secrets = {str(one["name"]) for one in stack["secrets"].values()}
    configs = {str(one["name"]) for one in stack["configs"].values()}
    engine.remove_secrets([key for name, key in engine.secrets(project.stack).items() if name not in secrets])
    engine.remove_configs([key for name, key in engine.configs(project.stack).items() if name not in configs])
