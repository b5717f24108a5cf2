"""Reads and checks the settings of one instance of the backup service."""

import shutil
import socket
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

from rmqcluster.backups.storing.points.bound import default_limit_bytes
from rmqcluster.base.config import backup_service, table
from rmqcluster.base.config.sources import Reader
from rmqcluster.deploy.backups.keys import BackupKey, parse_keys
from rmqcluster.destinations.destination import BackupDestination
from rmqcluster.destinations.directory import DirectoryDestination
from rmqcluster.destinations.registry import configured_destination, with_secrets
from rmqcluster.errors import ConfigurationError


@dataclass(frozen=True, slots=True)
class BackupServiceSettings:
    host: str
    key: BackupKey
    every_seconds: float
    destination: BackupDestination
    local_limit_bytes: int | None = None  # None unless the destination is this host's local volume
    sealed_directory: Path | None = None
    is_limit_chosen: bool = True  # Otherwise it follows from the disk.
    peers: tuple[str, ...] = ()  # the names of the other instances, unless they are on the members' hosts
    bind_address: str = "127.0.0.1"  # where they read the local volume

    @property
    def is_local(self) -> bool:
        return self.local_limit_bytes is not None

    @property
    def place(self) -> str:
        """Where the points are, as the status names it."""
        return self.host if self.is_local else str(self.destination)


def read_settings(environ: Mapping[str, str]) -> BackupServiceSettings:
    """Raises ConfigurationError."""
    reader = Reader(environ, None, lenient=False)
    identity = reader.secret(backup_service.IDENTITY)
    variables = with_secrets(reader)
    host = reader.optional(backup_service.HOST) or socket.gethostname()
    every_seconds = reader.value(table.BACKUP_EVERY)
    limit_bytes = reader.optional(table.BACKUP_LOCAL_LIMIT)
    volume = reader.value(backup_service.VOLUME)
    sealed_directory = reader.optional(backup_service.SEALED_DIRECTORY)
    peers = reader.optional(backup_service.PEERS)
    bind_address = reader.value(table.HTTP_BIND)
    if reader.problems or identity is None:
        missing = f"{backup_service.IDENTITY.name} is not set. The backup service is started by `up`, which sets it"
        raise ConfigurationError("\n".join(reader.problems) or missing)
    keys = parse_keys(identity.value, backup_service.IDENTITY.name)
    if keys.directory is not None:
        raise ConfigurationError(
            f"{backup_service.IDENTITY.name} also has the key of the cluster's directory, which must stay off the "
            "hosts. Give the service only the first key"
        )
    destination = configured_destination(variables)
    return BackupServiceSettings(
        host,
        keys.points,
        every_seconds,
        destination or DirectoryDestination(volume),
        None if destination else _default_limit_bytes(volume) if limit_bytes is None else limit_bytes,
        sealed_directory,
        is_limit_chosen=limit_bytes is not None,
        peers=tuple(peers.split(",")) if peers else (),
        bind_address=bind_address,
    )


def _default_limit_bytes(volume: Path) -> int:
    try:
        return default_limit_bytes(shutil.disk_usage(next(filter(Path.exists, (volume, *volume.parents)))).total)
    except OSError as error:
        raise ConfigurationError(
            f"the disk of {volume} cannot be measured: {error.strerror}. Check that directory, or set "
            f"{table.BACKUP_LOCAL_LIMIT.name}"
        ) from error
