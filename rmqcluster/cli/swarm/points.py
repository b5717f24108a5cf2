"""Reads the restore points in a stack's local volumes, and looks after its backup service during a rollout."""

import secrets

from rmqcluster.backups import destination_check
from rmqcluster.backups.reading.brokers import BackupRequest
from rmqcluster.base.commands import UP
from rmqcluster.base.config import backup_service, table
from rmqcluster.base.text import printable
from rmqcluster.cli.maintain.passwords_for_points import leave_passwords
from rmqcluster.cli.terminal import say
from rmqcluster.cluster.core.points import SERVICE_REMOVED
from rmqcluster.deploy.backups.keys import POINTS_KEY_FILE
from rmqcluster.deploy.rollout.model import RolloutPlan
from rmqcluster.deploy.swarm.deploy import backups
from rmqcluster.deploy.swarm.deploy.inside import Inside
from rmqcluster.deploy.swarm.deploy.up import Prepared
from rmqcluster.deploy.swarm.engine import containers
from rmqcluster.deploy.swarm.engine.containers import HostContainer
from rmqcluster.deploy.swarm.facts import BACKUP, BACKUP_ROLE, MEMBERS
from rmqcluster.deploy.swarm.project import preflight
from rmqcluster.deploy.swarm.project.tls_stages import having_role
from rmqcluster.destinations import piped
from rmqcluster.destinations.piped import AbsentStorage, PipedStorage
from rmqcluster.destinations.storage import ReadableStorage
from rmqcluster.errors import ExitCode, RmqclusterError
from rmqcluster.operate.targets.stack import StackTarget

_DIRECTORY = str(backup_service.VOLUME.default)
# Rolling update from 0.19.0: its image has these programs in another package. Afterwards, `python3 -m MODULE` will do.
_RUN = (
    "import importlib.util, runpy; "
    "runpy.run_module({0!r} if importlib.util.find_spec('rmqcluster.backups') else {1!r}, run_name='__main__')"
)


def program(module: str) -> list[str]:
    """Return the command that runs one of our modules in the image with which the backup service is deployed."""
    return ["python3", "-c", _RUN.format(module, f"rmqcluster.operate.backup.points.{module.rpartition('.')[2]}")]


def volumes(inside: Inside) -> list[ReadableStorage]:
    """Return the local volume of each host on which the backup service may run. Raises EngineUnavailable.

    A temporary container on each of them serves its volume, until `inside` is closed. This host's also carries the
    requests into the stack's network. If the points go elsewhere, the hosts that are away do not matter.
    """
    engine = inside.engine
    services = engine.services(inside.stack)
    if BACKUP not in services:
        return []
    instances = having_role(services, BACKUP_ROLE)
    hosts = [node for node in engine.nodes() if any(preflight.fulfils(node, each.constraints) for each in instances)]
    template = services[BACKUP].spec["TaskTemplate"]
    container = template["ContainerSpec"]
    reader = {
        "Image": container["Image"],
        "Command": [*program(piped.MODULE), "listen", _DIRECTORY],
        "Env": [f"{piped.TOKEN_VARIABLE}={secrets.token_hex(16)}"],
        "Mounts": [{**mount, "ReadOnly": True} for mount in container["Mounts"] if mount["Target"] == _DIRECTORY],
    }
    own_node = engine.my_node()
    nodes = {own_node, *(node.id for node in hosts if node.is_ready)}
    readers = inside.enter_context(containers.beside(engine, inside.stack, nodes, reader, template["Networks"][0]))
    has_destination = any(line.startswith(f"{table.BACKUP_TO.name}=") for line in container["Env"])
    storages = [_storage(inside, node.name, readers.get(node.id), readers.get(own_node)) for node in hosts]
    return [storage for storage in storages if not (has_destination and isinstance(storage, AbsentStorage))]


def _storage(inside: Inside, host: str, reader: HostContainer | None, own: HostContainer | None) -> ReadableStorage:
    name = f"the volume on {host}"
    if own is None:
        return AbsentStorage(name, "this host does not start the backup service's image. Type this on another manager")
    if reader is None:
        return AbsentStorage(name, "that host is down, takes no tasks or lacks the backup service's image")
    argv = [inside.engine.program(), "exec", "-i", own.id, *program(piped.MODULE), "relay", reader.address]
    return PipedStorage.through(name, argv, inside.engine.program_environment())


class BackupSteps:
    """What a rollout does about the backup service, beyond deploying it. Create it before the first change."""

    def __init__(self, target: StackTarget, inside: Inside, prepared: Prepared) -> None:
        self._target = target
        self._inside = inside
        self._key_file = backups.key_directory(prepared.project) / POINTS_KEY_FILE
        self._setup = prepared.project.backups.setup if prepared.project.backups else None
        self._services = inside.engine.services(inside.stack)
        is_remote = self._setup is not None and self._setup.destination is not None
        self._has_new_destination = is_remote and backups.has_new_destination(prepared.stack, self._services)

    def checked(self, plan: RolloutPlan, *, only_plan: bool) -> RolloutPlan:
        """Try a new destination from this host, and add what is wrong with it to the plan."""
        if self._setup is None or not self._has_new_destination:
            return plan
        is_running = not self._services.keys().isdisjoint(MEMBERS)
        has_data = is_running or self._inside.engine.has_volumes(self._inside.stack)
        return destination_check.checked(
            plan, self._setup, only_plan=only_plan, is_blank=not has_data, is_stopped=has_data and not is_running
        )

    def begin(self, plan: RolloutPlan) -> None:
        """Write a new key, and leave any new passwords for the points, once the rollout is agreed to."""
        if self._setup is not None:
            self._setup.store_keys()
            if BACKUP in self._services:
                leave_passwords(self._target, self._setup, plan)

    def finish(self) -> int:
        """Try a new destination from the service's container, or note that the service is gone. Return an exit code."""
        if self._has_new_destination:
            trial = self._inside.run(BACKUP, program(destination_check.MODULE))
            if trial.code != 0:
                reason = printable(trial.err.strip().rpartition("\n")[2], 600)
                say(f"warning: the backup service makes no points until it reaches BACKUP_TO: {reason}", err=True)
                return ExitCode.DEGRADED
        # The key tells of an earlier service also after `down`, or after a command that was killed.
        elif self._setup is None and (BACKUP in self._services or self._key_file.exists()):
            self._note_removal()
        return ExitCode.OK

    def _note_removal(self) -> None:
        """Tell the brokers that there is no service any more, so that `status` does not report it as dead."""
        backups.await_stopped(self._inside.engine, self._inside.stack)
        try:
            self._target.ask(BackupRequest("declare", SERVICE_REMOVED))
        except RmqclusterError as error:
            say(f"the members were not told that backups are off ({error}). Once they serve, type:  {UP}", err=True)
