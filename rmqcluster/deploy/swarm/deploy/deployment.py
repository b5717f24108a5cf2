"""The steps around a rollout on Swarm: taking the lock, planning, and tidying up afterwards.

The plan itself comes from `deploy.rollout`. This module adds the refusals and warnings that only Swarm knows of.
`Prepared` is the wanted stack, and `Inside` runs commands in the running one.
"""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path

from rmqcluster.base.commands import RECLAIM, UP
from rmqcluster.base.text import Say
from rmqcluster.deploy.rollout.model import RolloutPlan, StepKind
from rmqcluster.deploy.rollout.questions import Observer
from rmqcluster.deploy.rollout.rotation import end_rotation
from rmqcluster.deploy.swarm.deploy import (
    backups,
    drain,
    image_presence,
    network_edits,
    refusals,
    tls,
    validation,
    volume_edits,
)
from rmqcluster.deploy.swarm.deploy.inside import POSTGRES, Inside, postgres_tool
from rmqcluster.deploy.swarm.deploy.platform import EARLY, SwarmPlatform
from rmqcluster.deploy.swarm.deploy.up import Prepared
from rmqcluster.deploy.swarm.engine.client import Engine
from rmqcluster.deploy.swarm.engine.stack_lock import alone
from rmqcluster.deploy.swarm.facts import MEMBERS, ROLE_LABEL, Service
from rmqcluster.deploy.swarm.images import image_changes
from rmqcluster.deploy.swarm.project import new_hosts, tls_stages
from rmqcluster.errors import CommandFailed, OperationRefused


def deployed_members(here: Inside) -> list[str]:
    """Return the names of the members that are deployed. Raises OperationRefused if there are none."""
    services = here.engine.services(here.stack)
    deployed = [name for name in MEMBERS if name in services]
    if not deployed:
        raise OperationRefused(f"stack {here.stack} is not deployed. Type:  {UP}")
    return deployed


@contextmanager
def stack_platform(here: Inside, prepared: Prepared | None, command: str, say: Say) -> Iterator[SwarmPlatform]:
    """Yield the platform on which a rollout runs, and hold the stack's lock in the name of `command`.

    If `command` is empty, no lock is taken, and the caller may only observe.
    """
    platform = SwarmPlatform(here.engine, here.stack, prepared, say)
    if not command:
        with platform.probe:
            yield platform
        return
    with alone(here.engine, here.stack, command, say) as platform.guard, platform.probe:
        platform.probe.take_over()
        yield platform


def plan(
    prepared: Prepared,
    platform: SwarmPlatform,
    inside: Inside,
    *,
    remove_leftovers: bool = False,
    abandons_database: bool = False,
) -> RolloutPlan:
    """Return the plan for the rollout, with all refusals and warnings. Nothing is changed.

    The configuration files are validated only if a step acts on a member, or applies the definitions.
    """
    engine = inside.engine
    project = prepared.project
    services = engine.services(project.stack)
    # The edit may be the cure for a broken network, so its refusal must not wait for an answer from the cluster.
    if network_refusals := network_edits.refusals(engine, project.stack, prepared.stack):
        return RolloutPlan(refusals=tuple(network_refusals))
    volumes = volume_edits.check(engine, prepared, services)
    images = image_presence.check(engine, prepared, services)
    swarm_refusals = tuple(refusals.refusals(prepared, services, inside))
    moves = (
        platform.moves.plan(abandons_database=abandons_database)
        if platform.moves and not images.problems
        else RolloutPlan()
    )
    basic_plan = Observer(platform, remove_leftovers=remove_leftovers).plan()
    validated = validation.Validated()
    if any(step.kind is StepKind.DEFINE or set(step.names) & set(MEMBERS) for step in basic_plan.steps):
        validated = validation.validate(engine, prepared.stack, project.directory)
    image_warnings = image_changes.unbuilt(prepared.member_image, prepared.given.variables)
    return replace(
        basic_plan,
        differences=(*basic_plan.differences, *moves.differences),
        refusals=(
            *validated.problems,
            *swarm_refusals,
            *volumes.problems,
            *images.problems,
            *moves.refusals,
            *basic_plan.refusals,
        ),
        afterwards=(
            *basic_plan.afterwards,
            *moves.afterwards,
            *(tls_stages.notes(project.tls, services) if basic_plan.steps else ()),
        ),
        warnings=(
            *image_warnings,
            *validated.warnings,
            *volumes.warnings,
            *images.warnings,
            *moves.warnings,
            *(() if services else new_hosts.memory_warnings(prepared.stack, engine.nodes())),
            *basic_plan.warnings,
            *_strays(prepared, services),
            *tls.warnings(project, services),
            *backups.warnings(project, engine),
        ),
    )


def _strays(prepared: Prepared, services: Mapping[str, Service]) -> Iterator[str]:
    """Yield a warning for each service of the user's own that is deployed, but not in the stack's files."""
    for name, service in sorted(services.items()):
        if name not in prepared.largest["services"] and ROLE_LABEL not in service.labels:
            full_name = f"{prepared.project.stack}_{name}"
            yield f"{name} is not in the stack's files, and keeps running. To remove it:  docker service rm {full_name}"


def about_images(prepared: Prepared, engine: Engine) -> list[str]:
    """Return a note for each stand-in among the images that are about to be deployed."""
    deployed = {name: service.image for name, service in engine.services(prepared.project.stack).items()}
    new_references = {
        service["image"]
        for name, service in prepared.stack["services"].items()
        if service["image"] != deployed.get(name)
    }
    new_images = [image for image in prepared.chosen if image.reference in new_references]
    return [
        f"{image.variable}: {image.name}, a stand-in from Debian packages for the official image"
        for image in new_images
        if image.is_standin
    ]


def finish(prepared: Prepared, platform: SwarmPlatform, inside: Inside, previous: Path | None = None) -> None:
    """Complete a rollout: wait for the other services, remove what is no longer wanted, and end any rotation.

    What is removed are the stack's secrets and configs that it no longer declares, unless a service still uses them.
    `previous` is the file that may hold the secrets from before a rotation. It is deleted once they are no longer
    needed. Raises NotRunning or CommandFailed.
    """
    engine = inside.engine
    stack_name = prepared.project.stack
    stack = prepared.stack
    platform.note_schedulers()
    platform.probe.close()  # the probe's container has mounted secrets and configs, which may be removed below
    platform.await_companions(
        [service for service in stack["services"] if service not in platform.deployed.intersection(EARLY)]
    )
    drain.stop_replaced(engine, stack_name)
    old_secrets_file = previous if previous and previous.exists() else None
    if POSTGRES in platform.deployed or (old_secrets_file and POSTGRES in stack["services"]):
        _log_in_to_postgres(inside, old_secrets_file)
    platform.clear_moves()  # only now is a database that has moved known to serve
    secrets, configs = ({str(entry["name"]) for entry in stack[kind].values()} for kind in ("secrets", "configs"))
    engine.remove_secrets(
        [secret_id for secret, secret_id in engine.secrets(stack_name).items() if secret not in secrets]
    )
    engine.remove_configs(
        [config_id for config, config_id in engine.configs(stack_name).items() if config not in configs]
    )
    if previous:
        previous.unlink(missing_ok=True)
    end_rotation(platform)


def _log_in_to_postgres(inside: Inside, previous: Path | None) -> None:
    """Check that the login in `.env` opens PostgreSQL, and raise CommandFailed if it does not.

    Its volume may be older than `.env`, and keeps the user, password and database of its first start.
    """
    result = inside.run(POSTGRES, postgres_tool("psql", "-qAtc", "select 1"))
    if result.code != 0:
        raise CommandFailed(
            f"PostgreSQL runs, but the login in .env does not work: {result.err.strip()}. Its volume keeps the "
            f"POSTGRES_USER, POSTGRES_PASS and POSTGRES_DB of its first start: put those back and type {UP}"
            + (f". Those from before the last rotation are in {previous}" if previous else "")
            + f". If the password is lost, type:  {RECLAIM}"
        )
