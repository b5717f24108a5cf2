"""Adds the backup service to the normalised stack. It needs nothing in the stack files, so those of any release work.

The service runs on each manager, because managers have all secrets anyway. It reaches the brokers as the first member's
tools do, and the task database as a scheduler does, and gets only their secrets for that.
"""

import re
from collections.abc import Mapping
from copy import deepcopy
from dataclasses import dataclass
from ipaddress import ip_address
from pathlib import Path, PurePosixPath
from typing import Any

from rmqcluster.base.config import backup_service, parse, table
from rmqcluster.cluster.core.hosts import MEMBERS_VARIABLE
from rmqcluster.deploy.backups.service_setup import BackupSetup, destination_of
from rmqcluster.deploy.swarm.compose import normal_form
from rmqcluster.deploy.swarm.compose.stack_file import role
from rmqcluster.deploy.swarm.facts import BACKUP, BACKUP_ROLE, MEMBERS, ROLE_LABEL, SCHEDULER_ROLE
from rmqcluster.deploy.swarm.project.wiring import Wiring, given
from rmqcluster.destinations.registry import SERVER_FORMS
from rmqcluster.errors import ConfigurationError

IMAGE = "BACKUP_IMAGE"
PLACEMENT = "BACKUP_PLACEMENT"
MEMORY = "BACKUP_MEMORY"
DEFAULT_IMAGE = "rmqcluster-backup:latest"
DEFAULT_MEMORY = "512M"
ON_MANAGERS = "node.role == manager"
STANDBY = f"{BACKUP}-standby"  # a second service, for a Swarm that has only one manager
KEY_LABEL = "rmqcluster.backup-key"  # its value is the fingerprint of the points' key
# The keys of the service's secrets and of its volume.
IDENTITY = "backup_identity"
DIRECTORY = "backup_directory"
DESTINATION_KEY = "backup_ssh_key"
VOLUME = "backup_points"
_SCRATCH = "/tmp"  # noqa: S108 - a tmpfs of this container alone
_ONLY_FOR_MEMBERS = re.compile(
    r"MQ_(?!ADMIN_)|REDIS_|POSTGRES_|RABBITMQ_NODENAME"
    r"|RMQCLUSTER_(?!(?:TLS(?:_CA|_CERT|_KEY)?|AMQPS_PORT|MANAGEMENT_\w+|RABBITMQ_DIR|SIZE|VHOST|LOG)$)"
)
_OF_DATABASE = re.compile(r"POSTGRES_(?!APP_)|RMQCLUSTER_DATABASE_URL|PG[A-Z]")


@dataclass(frozen=True, slots=True)
class StackBackups:
    """What the next deployment gives to the backup service, as far as that depends on the key and on this Swarm."""

    setup: BackupSetup
    directory_secret: str  # the name in Swarm of the sealed directory
    standby_beside: str = ""  # the member on whose host STANDBY runs, if that is needed

    def identity_secret(self, stack: str) -> str:
        return secret_name(stack, IDENTITY, self.setup.keys.points.fingerprint)

    def secrets(self, stack: str) -> dict[str, bytes]:
        """Return the contents of the two secrets by their names in Swarm."""
        identity = self.setup.keys.without_directory_key().as_text().encode()
        return {self.identity_secret(stack): identity, self.directory_secret: self.setup.sealed()}


def secret_name(stack: str, key: str, fingerprint: str) -> str:
    return f"{stack}_{key}_{fingerprint}"


def volume_name(stack: str, fingerprint: str) -> str:
    """Return the name of the volume for the points of this key. So a new key never meets the points of a lost one."""
    return f"{stack}_{VOLUME}_{fingerprint}"


def add(wired: Wiring) -> None:
    """Add the service, so that it gets its settings as any other does. `complete` adds what it takes from others."""
    services = wired.stack["services"]
    if taken := sorted(services.keys() & {BACKUP, STANDBY}):
        raise ConfigurationError(f"compose.yml: services.{taken[0]}: BACKUP in .env needs this name. Rename it")
    given(wired.variables, MEMORY, parse.size)
    service = {
        "image": wired.variables.get(IMAGE) or DEFAULT_IMAGE,
        "environment": {backup_service.HOST.name: "{{.Node.Hostname}}"},
        "volumes": [{"type": "tmpfs", "target": _SCRATCH, "tmpfs": {"size": 64 * 2**20}}],
        "stop_grace_period": "15s",
        "read_only": True,
        "cap_drop": ["ALL"],
        "deploy": {
            "mode": "global",
            "endpoint_mode": "dnsrr",
            "labels": {ROLE_LABEL: BACKUP_ROLE},
            "placement": {"constraints": [wired.variables.get(PLACEMENT) or ON_MANAGERS]},
            "resources": {"limits": {"memory": wired.variables.get(MEMORY) or DEFAULT_MEMORY}},
            "restart_policy": {"condition": "any", "delay": "2s"},
            # No client notices a restart, so all hosts take it at once.
            "update_config": {"parallelism": 0, "order": "stop-first", "failure_action": "continue", "monitor": "1s"},
        },
    }
    services[BACKUP] = normal_form.service(service)
    wired.used |= {IMAGE, PLACEMENT, MEMORY}


def complete(wired: Wiring, directory: Path, size: int, backups: StackBackups | None) -> None:
    """Give the service its access to the cluster and to its destination, and its key. Call it after TLS is wired.

    Without `backups`, the service has no key and no volume, and cannot be deployed. Raises ConfigurationError.
    """
    services = wired.stack["services"]
    service = services[BACKUP]
    _borrow_from_member(service, services[MEMBERS[0]])
    service["environment"][MEMBERS_VARIABLE] = ",".join(f"rabbit@{name}" for name in MEMBERS[:size])
    if scheduler := next((other for other in services.values() if role(other) == SCHEDULER_ROLE), None):
        _borrow_from_scheduler(service, scheduler)
    _wire_destination(wired, service, directory)
    if backups is None:
        return
    fingerprint = backups.setup.keys.points.fingerprint
    service["deploy"]["labels"][KEY_LABEL] = fingerprint
    identity = {"external": True, "name": backups.identity_secret(wired.name)}
    _mount(wired, service, IDENTITY, identity, f"{backup_service.IDENTITY.name}_FILE")
    sealed = {"external": True, "name": backups.directory_secret}
    _mount(wired, service, DIRECTORY, sealed, backup_service.SEALED_DIRECTORY.name)
    # A declaration in the stack file may give the volume another driver or place.
    wired.stack["volumes"].setdefault(VOLUME, {}).setdefault("name", volume_name(wired.name, fingerprint))
    service["volumes"].append({"type": "volume", "source": VOLUME, "target": backup_service.VOLUME.default})
    instances = (BACKUP, STANDBY) if backups.standby_beside else (BACKUP,)
    service["environment"][backup_service.PEERS.name] = ",".join(f"{wired.name}_{name}" for name in instances)
    if backups.standby_beside:
        services[STANDBY] = deepcopy(service)
        services[STANDBY]["deploy"]["placement"] = deepcopy(services[backups.standby_beside]["deploy"]["placement"])


def _borrow_from_member(service: dict[str, Any], member: Mapping[str, Any]) -> None:
    """Copy all but what only a member needs, since the operator may have set up TLS for its tools by hand."""
    withheld = {name: value for name, value in member["environment"].items() if _ONLY_FOR_MEMBERS.match(name)}
    kept = {name: value for name, value in member["environment"].items() if name not in withheld}
    unneeded_paths = {*withheld.values(), table.DEFINITIONS.default} - set(kept.values())
    service["environment"] = kept | service["environment"]
    for kind in ("secrets", "configs"):
        mounts = [mount for mount in member.get(kind, ()) if _path(mount, kind) not in unneeded_paths]
        service[kind] = [*mounts, *service.get(kind, ())]
    service["networks"] = dict.fromkeys(member.get("networks") or ["default"])  # without the members' aliases
    service |= {key: member[key] for key in ("logging", "extra_hosts", "dns", "dns_search") if key in member}


def _borrow_from_scheduler(service: dict[str, Any], scheduler: Mapping[str, Any]) -> None:
    variables = {name: value for name, value in scheduler["environment"].items() if _OF_DATABASE.match(name)}
    service["environment"] |= variables
    service["networks"] |= dict.fromkeys(scheduler.get("networks") or ["default"])
    for kind in ("secrets", "configs"):
        needed_paths = set(variables.values()) - {_path(mount, kind) for mount in service[kind]}
        service[kind] += [mount for mount in scheduler.get(kind, ()) if _path(mount, kind) in needed_paths]


def _path(mount: str | Mapping[str, Any], kind: str) -> str:
    """Return where a container has this secret or config."""
    target = mount if isinstance(mount, str) else mount.get("target") or mount["source"]
    return str(PurePosixPath("/run/secrets" if kind == "secrets" else "/", target))


def _wire_destination(wired: Wiring, service: dict[str, Any], directory: Path) -> None:
    """Refuse a destination that means something else on each host, and give the service its key file."""
    destination = destination_of(directory, wired.variables)
    if destination is None:
        return
    if destination.server is None:
        raise ConfigurationError(
            "BACKUP_TO is a directory, which on a Swarm would be another one on each host, and be lost with it. Give "
            f"{SERVER_FORMS}, or remove the line to keep the points in a volume on each host"
        )
    _refuse_loopback(*destination.server)
    if destination.KEY_FILE and destination.key_file:
        variable = destination.KEY_FILE.name
        if not destination.key_file.is_file():
            raise ConfigurationError(f"{variable} names no file. Correct the path in .env")
        _mount(wired, service, DESTINATION_KEY, {"file": str(destination.key_file)}, variable)
        wired.used.add(variable)


def _refuse_loopback(host: str, variable: str) -> None:
    if host.lower() == "localhost" or (parse.is_ip_address(host) and ip_address(host).is_loopback):
        raise ConfigurationError(
            f"{variable} names {host}, which for the backup service is its own container. Give an address that all "
            "hosts reach"
        )


def _mount(wired: Wiring, service: dict[str, Any], key: str, declaration: dict[str, Any], variable: str) -> None:
    """Declare a secret, and give it to the service with its path in `variable`."""
    if wired.stack["secrets"].setdefault(key, declaration) != declaration:
        raise ConfigurationError(f"compose.yml: secrets.{key}: BACKUP in .env needs this name. Rename that secret")
    service["secrets"].append(key)
    service["environment"][variable] = _path(key, "secrets")
