"""Chooses the key, the sealed directory and the hosts with which a stack's backup service is deployed next."""

import os
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from pathlib import Path

from rmqcluster.base.config import table
from rmqcluster.base.retry import Retry
from rmqcluster.deploy.backups import cluster_files, sealing
from rmqcluster.deploy.backups.cluster_files import ClusterFiles
from rmqcluster.deploy.backups.keys import BackupKeys
from rmqcluster.deploy.backups.service_setup import BackupSetup, destination_of, keys_to_deploy
from rmqcluster.deploy.pki import client_trust, provided
from rmqcluster.deploy.swarm.compose import stack_file
from rmqcluster.deploy.swarm.compose.stack_contents import BYTES_MAX
from rmqcluster.deploy.swarm.compose.stack_file import Stack
from rmqcluster.deploy.swarm.deploy import tls
from rmqcluster.deploy.swarm.engine.client import Engine, docker_errors
from rmqcluster.deploy.swarm.facts import BACKUP, Node, Service, SwarmTask
from rmqcluster.deploy.swarm.project import backup_wiring, directory, preflight, publishing, wanted, worker_wiring
from rmqcluster.deploy.swarm.project.backup_wiring import DIRECTORY, IDENTITY, KEY_LABEL, StackBackups
from rmqcluster.deploy.swarm.project.wanted import Project
from rmqcluster.destinations import registry

STOP_SECONDS = 30.0  # well above the service's stop grace period
POLL_SECONDS = 0.5
_PATH_SETTINGS = (*provided.VARIABLES, table.NOTIFY_CA.name, worker_wiring.SECRETS, worker_wiring.ENV_FILE)
_SEALED_BYTES_MAX = BYTES_MAX["secrets"] - 1024  # the size of a ciphertext varies a little
# The parts of the service's description that decide whether it can use its destination.
_OF_DESTINATION = {
    *(f"environment.{name}" for row in registry.SETTINGS for name in row.names),
    *(f"names.{row.name.lower()}" for row in registry.SETTINGS if row.secret),
    f"names.{backup_wiring.DESTINATION_KEY}",
    f"deploy.labels.{KEY_LABEL}",
}


def settled(project: Project, as_written: Project, engine: Engine) -> Project:
    """Return the project with its `backups`, if it wants any. Nothing is written. Raises ConfigurationError.

    `as_written` is the project without the images and limits of this Swarm, which blank hosts must not inherit. Call
    this after the certificates are issued.
    """
    if not project.has_backups:
        return project
    services = engine.services(project.stack).values()
    running = {service.labels[KEY_LABEL] for service in services if KEY_LABEL in service.labels}
    place = key_directory(project)
    keys, is_new = keys_to_deploy(place, running)
    files = sealing.fitting(gathered(as_written, keys), keys, _SEALED_BYTES_MAX)
    setup = BackupSetup(place, destination_of(project.directory, project.variables), keys, is_new, files)
    secret = backup_wiring.secret_name(project.stack, DIRECTORY, setup.fingerprint)
    is_placed = project.variables.get(backup_wiring.PLACEMENT)
    standby = "" if is_placed else standby_beside(project.render(), engine.nodes())
    return replace(project, backups=StackBackups(setup, secret, standby))


def key_directory(project: Project) -> Path:
    """Return where the key of backups belongs: beside `.env`, wherever ENV_FILE puts that."""
    return wanted.dotenv(project.directory, os.environ).parent


def gathered(project: Project, keys: BackupKeys) -> ClusterFiles:
    """Return the files of the stack's directory, with `.env` as `up` leaves it. Raises ConfigurationError."""
    dotenv = wanted.dotenv(project.directory, os.environ)
    settings = project.settings_in_effect(dotenv) | publishing.unrecorded(dotenv, project.variables)
    own_paths = [path.absolute() for path in (*project.named_files(), tls.directory(project))]
    return cluster_files.gather(
        project.directory.absolute(),
        dotenv,
        keys.points,
        paths=[*directory.names(), *own_paths],
        settings=settings,
        path_settings=_PATH_SETTINGS,
        derived=tls.directory(project).absolute() / client_trust.FILE,
    )


def standby_beside(stack: Stack, nodes: Sequence[Node]) -> str:
    """Return a member on whose host the service has to run too, because the Swarm has only one manager; or else ""."""
    if sum(node.is_manager for node in nodes) > 1:
        return ""
    for name in stack_file.brokers(stack):
        hosts = [node for node in nodes if preflight.may_run(stack["services"][name], node)]
        if hosts and not any(node.is_manager for node in hosts):
            return name
    return ""


def with_deployed_directory(project: Project, engine: Engine) -> Project:
    """Return the project with the sealed directory that its service has now. Only `up` gives Swarm another."""
    service = engine.services(project.stack).get(BACKUP)
    mounted = service.spec["TaskTemplate"]["ContainerSpec"].get("Secrets") or () if service else ()
    for secret in mounted:
        if project.backups and secret["File"]["Name"] == DIRECTORY:
            return replace(project, backups=replace(project.backups, directory_secret=secret["SecretName"]))
    return project


def has_new_destination(stack: Stack, services: Mapping[str, Service]) -> bool:
    """Tell whether the service does not run yet with the wanted destination, login and key."""
    label = services[BACKUP].labels.get(stack_file.RENDERED_LABEL) if BACKUP in services else None
    changes = stack_file.differences(stack_file.described(stack, BACKUP), label)
    return changes is None or any(change.key in _OF_DESTINATION for change in changes)


def await_stopped(engine: Engine, stack: str) -> None:
    """Give the containers of a removed backup service the time to end."""

    def remaining() -> list[SwarmTask]:
        ready = {node.id for node in engine.nodes() if node.is_up}
        return [task for task in engine.tasks_left(stack) if task.node_id in ready and IDENTITY in dict(task.secrets)]

    Retry(STOP_SECONDS, POLL_SECONDS).until_gone(remaining)


def warnings(project: Project, engine: Engine) -> Iterator[str]:
    """Yield the files that points will lack, and the volumes on this host whose key a new one would replace."""
    if project.backups is None:
        return
    yield from project.backups.setup.warnings
    if not project.backups.setup.is_key_new:
        return
    with docker_errors():
        names = [volume["Name"] for volume in engine.api.volumes().get("Volumes") or ()]
    for name in sorted(name for name in names if name.startswith(backup_wiring.volume_name(project.stack, ""))):
        yield (
            f"the restore points in the volume {name} have a key that {key_directory(project).absolute()} lacks, "
            "so a new key and volume are made. To keep using them, put their backup.key there first"
        )
