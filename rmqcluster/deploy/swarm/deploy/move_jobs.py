"""Handles a request of a move between hosts in a Swarm job, with a member's volume and as its user."""

import secrets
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
from rmqcluster.deploy.swarm.engine import containers
from rmqcluster.deploy.swarm.engine.client import Engine
from rmqcluster.deploy.swarm.facts import Node, Service

PORT = 25672


@dataclass(frozen=True, slots=True)
class MemberData:
    """Where a deployed member keeps its data."""

    service: Service

    @property
    def identity(self) -> dict[str, str]:
        """The settings that name the member and its directories."""
        variables = dict(line.partition("=")[::2] for line in self.container.get("Env") or ())
        paths = {
            row.name: variables[row.name] for row in (table.MNESIA_BASE, table.BROKER_HOME) if variables.get(row.name)
        }
        return {table.NODENAME.name: f"rabbit@{self.service.name}", **paths}

    @property
    def container(self) -> Mapping[str, Any]:
        return dict(self.service.spec.get("TaskTemplate", {}).get("ContainerSpec", {}))

    @property
    def mounts(self) -> list[Mapping[str, Any]]:
        """The volumes and directories of the host that have its data."""
        base = PurePosixPath(self.identity.get(table.MNESIA_BASE.name, str(table.MNESIA_BASE.default)))
        return [
            mount
            for mount in self._writable_mounts
            if base.is_relative_to(mount["Target"]) or PurePosixPath(mount["Target"]).is_relative_to(base)
        ]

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
    def _drivers(self) -> list[Mapping[str, Any]]:
        return [(mount.get("VolumeOptions") or {}).get("DriverConfig") or {} for mount in self.mounts]

    @property
    def _writable_mounts(self) -> list[Mapping[str, Any]]:
        return [
            mount for mount in self.container.get("Mounts") or () if mount.get("Source") and not mount.get("ReadOnly")
        ]


@dataclass(frozen=True, slots=True)
class JobEnd:
    """One host of a move. The other end reaches it as `alias`, on the member's network."""

    engine: Engine
    stack: str
    image: str
    data: MemberData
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
            "User": self.data.container.get("User", ""),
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
                network = self.data.service.spec["TaskTemplate"]["Networks"][0]["Target"]
                networks = [{"Target": network, "Aliases": [self.alias]}]
            container["Args"] = remote.job_arguments(replace(request, identity=self.data.identity))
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
