"""The kinds of destinations. Everything else learns of them here: their addresses, settings, libraries and storages.

The library of a storage is large, and a host has only that of its own destination. So each is loaded when it is opened.
"""

from collections.abc import Callable, Mapping
from typing import Any

from rmqcluster.base.config import table
from rmqcluster.base.config.sources import Reader
from rmqcluster.destinations.destination import TO, BackupDestination
from rmqcluster.destinations.directory import DirectoryDestination
from rmqcluster.destinations.directory_storage import DirectoryStorage, Disks
from rmqcluster.destinations.patience import PATIENCE_SECONDS
from rmqcluster.destinations.s3 import S3Destination
from rmqcluster.destinations.sftp import SftpDestination
from rmqcluster.destinations.storage import Storage
from rmqcluster.errors import ConfigurationError


def _open_s3(destination: S3Destination, _disks: Disks | None, patience_seconds: float) -> Storage:
    from rmqcluster.destinations.s3_storage import S3Storage

    return S3Storage(destination, patience_seconds)


def _open_sftp(destination: SftpDestination, _disks: Disks | None, patience_seconds: float) -> Storage:
    from rmqcluster.destinations.sftp_storage import SftpStorage

    return SftpStorage(destination, patience_seconds)


def _open_directory(destination: DirectoryDestination, disks: Disks | None, patience_seconds: float) -> Storage:
    return DirectoryStorage(destination.path, disks, patience_seconds)


KINDS: Mapping[type[BackupDestination], Callable[[Any, Disks | None, float], Storage]] = {
    S3Destination: _open_s3,
    SftpDestination: _open_sftp,
    DirectoryDestination: _open_directory,
}
# The settings that decide which destination is used, and whether it can be.
SETTINGS = (table.BACKUP_TO, *(row for kind in KINDS for row in kind.SETTINGS))
KEY_FILES = {kind.KEY_FILE.name: kind for kind in KINDS if kind.KEY_FILE}  # the variables that name a secret file
LIBRARIES = {module: packages for kind in KINDS for module, packages in kind.LIBRARIES.items()}
FORMS = " or ".join(kind.FORM for kind in KINDS)
SERVER_FORMS = " or ".join(kind.FORM for kind in KINDS if kind is not DirectoryDestination)


def configured_destination(settings: Mapping[str, str]) -> BackupDestination | None:
    """Return the destination in BACKUP_TO, or None if points go to the local volume. Raises ConfigurationError."""
    address = settings.get(TO, "").strip()
    return parse_destination(address, settings) if address else None


def with_secrets(reader: Reader) -> dict[str, str]:
    """Return the reader's variables, with those secrets of a destination that it has as files."""
    return {**reader.values, **{row.name: reader.optional(row) or "" for row in SETTINGS if row.secret}}


def parse_destination(address: str, settings: Mapping[str, str], source: str = TO) -> BackupDestination:
    """Return the destination at `address`, with its login from `settings`.

    Raises ConfigurationError, in which `source` names the setting or option that gave the address.
    """
    if not address.isprintable():
        raise ConfigurationError(f"{source} has a control character or an invisible one. Remove that")
    for kind in KINDS:
        if address.lower().startswith(kind.START):
            return kind.parse(address, settings, source)
    raise ConfigurationError(f"{source} must be {FORMS}")


def open_storage(
    destination: BackupDestination, disks: Disks | None = None, patience_seconds: float = PATIENCE_SECONDS
) -> Storage:
    """Return a storage, which connects when it is first used. Raises ConfigurationError.

    Whoever writes must give `disks`; see `DirectoryStorage`.
    """
    return KINDS[type(destination)](destination, disks, patience_seconds)
