"""Handles a request of a move between hosts in a Swarm job, with the volume of a member or of the task database."""

import secrets
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field, replace
from pathlib import PurePosixPath
from typing import Any

import docker

from rmqcluster.base.config import table
from rmqcluster.base.retry import Retry
from rmqcluster.deploy import remote
from rmqcluster.deploy.relocation.transfer import MoveProgress, MoveRequest
from rmqcluster.deploy.swarm.compose import stack_file
from rmqcluster.deploy.swarm.engine import containers
from rmqcluster.deploy.swarm.engine.client import Engine
from rmqcluster.deploy.swarm.facts import MEMBERS, Node, Service
from rmqcluster.deploy.swarm.project import volume_lock

PORT = 25672


@dataclass(frozen=True, slots=True)
class ServiceData(ABC):
    """Where a service keeps its data, going by its specification."""

    name: str
    container: Mapping[str, Any]

    @property
    @abstractmethod
    def mounts(self) -> list[Mapping[str, Any]]:
        """The volumes and directories of the host that have its data."""

    @property
    @abstractmethod
    def user(self) -> str:
        """The user of the jobs that copy it."""

    @abstractmethod
    def addressed(self, request: MoveRequest) -> MoveRequest:
        """Return the request with what tells a job where the data is."""

    @property
    def other_mounts(self) -> list[Mapping[str, Any]]:
        return [mount for mount in self._writable_mounts if mount not in self.mounts]

    @property
    def has_plugin_volume(self) -> bool:
        return any(driver.get("Name") not in (None, "", "local") for driver in self._drivers)

    @property
    def has_volume_options(self) -> bool:
        """Whether a new volume may lie elsewhere than in the engine's directory, as on NFS."""
        return any(driver.get("Options") for driver in self._drivers)

    @property
    def is_local(self) -> bool:
        """Whether the data is on one host's disk, as far as the specification tells."""
        file_systems = {(driver.get("Options") or {}).get("type") for driver in self._drivers}
        return bool(self.mounts) and not self.has_plugin_volume and file_systems.isdisjoint(("nfs", "nfs4", "cifs"))

    @property
    def _variables(self) -> dict[str, str]:
        return dict(line.partition("=")[::2] for line in self.container.get("Env") or ())

    @property
    def _drivers(self) -> list[Mapping[str, Any]]:
        return [(mount.get("VolumeOptions") or {}).get("DriverConfig") or {} for mount in self.mounts]

    @property
    def _writable_mounts(self) -> list[Mapping[str, Any]]:
        return [
            mount for mount in self.container.get("Mounts") or () if mount.get("Source") and not mount.get("ReadOnly")
        ]


class MemberData(ServiceData):
    """Where a member keeps its data."""

    @property
    def mounts(self) -> list[Mapping[str, Any]]:
        base = PurePosixPath(self._variables.get(table.MNESIA_BASE.name) or str(table.MNESIA_BASE.default))
        return [
            mount
            for mount in self._writable_mounts
            if base.is_relative_to(mount["Target"]) or PurePosixPath(mount["Target"]).is_relative_to(base)
        ]

    @property
    def user(self) -> str:
        return str(self.container.get("User", ""))

    def addressed(self, request: MoveRequest) -> MoveRequest:
        variables = self._variables
        paths = {
            row.name: variables[row.name] for row in (table.MNESIA_BASE, table.BROKER_HOME) if variables.get(row.name)
        }
        return replace(request, identity={table.NODENAME.name: f"rabbit@{self.name}", **paths})


class DatabaseData(ServiceData):
    """Where PostgreSQL keeps its data: in one volume, the one that its entrypoint locks."""

    @classmethod
    def wanted(cls, stack_name: str, stack: stack_file.Stack, name: str) -> "DatabaseData":
        """Describe a service of the stack file, which is not deployed."""
        service = stack["services"][name]
        mounts = []
        for mount in service.get("volumes", ()):
            source = mount.get("source")
            declared = stack["volumes"].get(source) or {}
            if source and mount["type"] == "volume":
                source = stack_file.docker_name(stack_name, source, declared)
            driver = {"Name": declared.get("driver"), "Options": stack_file.as_strings(declared.get("driver_opts"))}
            options = {"VolumeOptions": {"DriverConfig": driver}} if any(driver.values()) else {}
            mounts.append({"Type": mount["type"], "Source": source, "Target": mount["target"], **options})
        return cls(name, {"Mounts": mounts, "Env": [f"PGDATA={service['environment'].get('PGDATA') or ''}"]})

    @property
    def mounts(self) -> list[Mapping[str, Any]]:
        by_target = {mount["Target"]: mount for mount in self._writable_mounts}
        directory = PurePosixPath(self._variables.get("PGDATA") or volume_lock.POSTGRES_DATA)
        # The image may name a directory of its own, such as 18/docker, which then has the mount.
        below = (target for target in by_target if PurePosixPath(target).is_relative_to(directory.parent))
        target = volume_lock.holding(directory, by_target) or next(below, None)
        return [by_target[target]] if target else []

    @property
    def user(self) -> str:
        return "0"

    def addressed(self, request: MoveRequest) -> MoveRequest:
        return replace(request, database=self.mounts[0]["Target"])


def data_of(service: Service) -> ServiceData:
    """Return where a deployed member, or the deployed PostgreSQL, keeps its data."""
    kind = MemberData if service.name in MEMBERS else DatabaseData
    return kind(service.name, service.spec.get("TaskTemplate", {}).get("ContainerSpec", {}))


@dataclass(frozen=True, slots=True)
class JobEnd:
    """One host of a move. The other end reaches it as `alias`, on the network of the service that moves."""

    engine: Engine
    stack: str
    image: str
    data: ServiceData
    node: Node
    is_mounted: bool = True  # False keeps an inspection from creating the volume
    alias: str = field(default_factory=lambda: f"move-{secrets.token_hex(6)}")

    @property
    def name(self) -> str:
        return self.node.name

    @contextmanager
    def running(self, request: MoveRequest, key: bytes) -> Iterator[Callable[[], MoveProgress]]:
        container = {
            "Image": self.image,
            "Command": ["python3"],
            "User": self.data.user,
            "Mounts": self.data.mounts if self.is_mounted else [],
        }
        networks = []
        with ExitStack() as cleanup:
            if key:
                secret = f"{self.stack}_move-{secrets.token_hex(4)}"
                self.engine.make_secret(self.stack, secret, key.decode())
                secret_id = self.engine.secrets(self.stack)[secret]
                cleanup.callback(self.engine.remove_secrets, [secret_id])
                container["Secrets"] = [docker.types.SecretReference(secret_id, secret)]
                request = replace(request, key_file=containers.mounted(secret))
                network = self.engine.services(self.stack)[self.data.name].spec["TaskTemplate"]["Networks"][0]["Target"]
                networks = [{"Target": network, "Aliases": [self.alias]}]
            container["Args"] = remote.job_arguments(self.data.addressed(request))
            job = cleanup.enter_context(containers.move_job(self.engine, self.stack, self.node.id, container, networks))
            yield lambda: self._progress(job)

    def _progress(self, job: str) -> MoveProgress:
        task = next(iter(self.engine.tasks(job)), None)
        if not any(node.id == self.node.id and node.is_ready for node in self.engine.nodes()):
            return MoveProgress(1, "it is down, or takes no tasks")
        if task is None or not task.is_over:
            return MoveProgress(None, "".join(self.engine.logs(job, 1)) if task and task.runs else "")
        if task.state == "rejected":
            return MoveProgress(1, task.words)
        lines = Retry(containers.CODE_SECONDS, containers.POLL_SECONDS).until(lambda: self.engine.logs(job, 1))
        return MoveProgress(0 if task.state == "complete" else task.exit_code or 1, "".join(lines) or task.words)
