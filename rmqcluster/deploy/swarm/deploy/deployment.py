"""What comes before and after a rollout on Swarm: the lock, the plan with what only Swarm knows, and the tidying up."""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path

from rmqcluster.base.commands import RECLAIM, UP
from rmqcluster.base.text import Say
from rmqcluster.deploy.rollout.model import RolloutPlan, StepKind
from rmqcluster.deploy.rollout.questions import Observer
from rmqcluster.deploy.rollout.rotation import end_rotation
from rmqcluster.deploy.swarm.deploy import drain, refusals, tls, validation
from rmqcluster.deploy.swarm.deploy.inside import POSTGRES, Inside, postgres_tool
from rmqcluster.deploy.swarm.deploy.platform import EARLY, SwarmPlatform
from rmqcluster.deploy.swarm.deploy.up import Prepared
from rmqcluster.deploy.swarm.engine.client import Engine
from rmqcluster.deploy.swarm.engine.stack_lock import alone
from rmqcluster.deploy.swarm.facts import MEMBERS, ROLE_LABEL, Service
from rmqcluster.deploy.swarm.images import image_changes
from rmqcluster.deploy.swarm.project import preflight, proxy_wiring, tls_stages
from rmqcluster.errors import CommandFailed, OperationRefused


def deployed_members(here: Inside) -> list[str]:
    services = here.engine.services(here.stack)
    deployed = [name for name in MEMBERS if name in services]
    if not deployed:
        raise OperationRefused(f"stack {here.stack} is not deployed. Type:  {UP}")
    return deployed


@contextmanager
def stack_platform(here: Inside, prepared: Prepared | None, command: str, say: Say) -> Iterator[SwarmPlatform]:
    """With the stack's lock for a `command`; without one, it may only be observed."""
    platform = SwarmPlatform(here.engine, here.stack, prepared, say)
    if not command:
        with platform.probe:
            yield platform
        return
    with alone(here.engine, here.stack, command, say) as platform.guard, platform.probe:
        platform.probe.take_over()
        yield platform


def plan(prepared: Prepared, platform: SwarmPlatform, inside: Inside, *, remove_leftovers: bool = False) -> RolloutPlan:
    """Changes nothing. The files are validated if a member would be started with them, or get them."""
    engine, project = inside.engine, prepared.project
    services = engine.services(project.stack)
    refused = tuple(refusals.refusals(prepared, services, inside))
    found = Observer(platform, remove_leftovers=remove_leftovers).plan()
    checked = validation.Validated()
    if any(step.kind is StepKind.DEFINE or set(step.names) & set(MEMBERS) for step in found.steps):
        checked = validation.validate(engine, prepared.stack, project.directory)
    unbuilt = image_changes.unbuilt(prepared.member_image, prepared.given.variables)
    return replace(
        found,
        refusals=(*checked.problems, *refused, *found.refusals),
        afterwards=(*found.afterwards, *(tls_stages.notes(project.tls, services) if found.steps else ())),
        warnings=(
            *unbuilt,
            *checked.warnings,
            *found.warnings,
            *_strays(prepared, services),
            *tls.warnings(project, services),
        ),
    )


def _strays(prepared: Prepared, services: Mapping[str, Service]) -> Iterator[str]:
    for name, service in sorted(services.items()):
        if name not in prepared.largest["services"] and ROLE_LABEL not in service.labels:
            full = f"{prepared.project.stack}_{name}"
            yield f"{name} is not in the stack's files, and keeps running. To remove it:  docker service rm {full}"


def about_images(prepared: Prepared, engine: Engine) -> list[str]:
    """Of the images that some service has yet to get: which are stand-ins, and which each host has to load."""
    deployed = {name: one.image for name, one in engine.services(prepared.project.stack).items()}
    due = {one["image"] for name, one in prepared.stack["services"].items() if one["image"] != deployed.get(name)}
    new = [one for one in prepared.chosen if one.reference in due]
    lines = [
        f"{one.variable}: {one.name}, a stand-in from Debian packages for the official image"
        for one in new
        if one.is_standin
    ]
    loaded = [one.name for one in new if one.is_local]
    everywhere = any(image.is_local and image.variable == proxy_wiring.IMAGE for image in new)
    return [*lines, *filter(None, [preflight.to_load(loaded, engine.nodes(), engine.my_node(), everywhere=everywhere)])]


def finish(prepared: Prepared, platform: SwarmPlatform, inside: Inside, previous: Path | None = None) -> None:
    """Wait for the other services, and remove old versions of secrets and configs. Raises NotRunning, CommandFailed.

    `previous` is the file that may hold the secrets from before a rotation.
    """
    engine, name, stack = inside.engine, prepared.project.stack, prepared.stack
    platform.note_schedulers()
    platform.probe.close()  # it has borrowed secrets and configs
    platform.await_companions([one for one in stack["services"] if one not in platform.deployed.intersection(EARLY)])
    drain.stop_replaced(engine, name)
    kept = previous if previous and previous.exists() else None
    if POSTGRES in platform.deployed or (kept and POSTGRES in stack["services"]):
        _log_in_to_postgres(inside, kept)
    secrets, configs = ({str(one["name"]) for one in stack[kind].values()} for kind in ("secrets", "configs"))
    engine.remove_secrets([key for one, key in engine.secrets(name).items() if one not in secrets])
    engine.remove_configs([key for one, key in engine.configs(name).items() if one not in configs])
    if previous:
        previous.unlink(missing_ok=True)
    end_rotation(platform)


def _log_in_to_postgres(inside: Inside, previous: Path | None) -> None:
    """Its volume may be older: the user, password and database of the first start stay."""
    said = inside.run(POSTGRES, postgres_tool("psql", "-qAtc", "select 1"))
    if said.code != 0:
        raise CommandFailed(
            f"PostgreSQL runs, but the login in .env does not work: {said.err.strip()}. Its volume keeps the "
            f"POSTGRES_USER, POSTGRES_PASS and POSTGRES_DB of its first start: put those back and type {UP}"
            + (f". Those from before the last rotation are in {previous}" if previous else "")
            + f". If the password is lost, type:  {RECLAIM}"
        )
