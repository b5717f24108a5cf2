"""Reads the restore points that are kept on hosts over ssh, through the hosts' agents."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from rmqcluster.deploy.backups.keys import BackupKeys
from rmqcluster.deploy.hosts.backup_unit import local_repository
from rmqcluster.deploy.hosts.backups import deployed_keys
from rmqcluster.deploy.hosts.fleet import HostFleet
from rmqcluster.deploy.hosts.project import host_of
from rmqcluster.deploy.hosts.ssh import SshHost
from rmqcluster.destinations.piped import AbsentStorage
from rmqcluster.destinations.storage import ReadableStorage, StorageFailed
from rmqcluster.errors import CommandFailed, PlatformUnavailable


@dataclass(frozen=True, slots=True)
class HostStorage:
    """A directory on one host. See `ReadableStorage`."""

    name: str
    directory: str
    host: SshHost

    def __str__(self) -> str:
        return f"{self.name}:{self.directory}"

    def get(self, name: str) -> bytes | None:
        content: bytes | None = self._call("read_point", name)
        return content

    def list(self, folder: str) -> dict[str, int]:
        return dict(self._call("list_points", folder))

    def close(self) -> None:
        """Do nothing, since the connection is the fleet's."""

    def _call(self, method: str, argument: str) -> Any:
        try:
            return self.host.call(method, self.directory, argument)
        except (CommandFailed, PlatformUnavailable) as error:
            raise StorageFailed(str(error)) from error


def storages(fleet: HostFleet, directories: Sequence[str], keys: BackupKeys | None) -> list[ReadableStorage]:
    """Return these directories and the local points on every listed host, since one that has left keeps its points.

    Without `keys`, the local points are those of the key with which the service is deployed.
    """
    fleet.contact(fleet.project.listed_hosts)
    directories = [*directories, *dict.fromkeys(map(local_repository, [keys] if keys else deployed_keys(fleet)))]
    found: list[ReadableStorage] = [
        HostStorage(fleet.facts[name].host_name, directory, host)
        for directory in directories
        for name, host in fleet.hosts.items()
    ]
    return found + [AbsentStorage(host_of(to), reason) for to, reason in fleet.failures.items()]
