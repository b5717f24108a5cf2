"""What `.env` asks of the backup service, which key it gets, and what `up` says about both."""

import os
from collections.abc import Collection, Mapping
from dataclasses import dataclass
from pathlib import Path

from rmqcluster.base.commands import UP
from rmqcluster.base.config import table
from rmqcluster.base.config.sources import Reader
from rmqcluster.deploy.backups import sealing
from rmqcluster.deploy.backups.cluster_files import ClusterFiles
from rmqcluster.deploy.backups.keys import KEY_FILE, POINTS_KEY_FILE, BackupKeys, ensure_keys, find_keys
from rmqcluster.destinations.destination import BackupDestination
from rmqcluster.destinations.registry import KEY_FILES, configured_destination
from rmqcluster.errors import Busy, ConfigurationError


def is_wanted(variables: Mapping[str, str]) -> bool:
    """Tell whether the service is to run. Raises ConfigurationError if BACKUP is invalid."""
    reader = Reader(variables, None, lenient=False)
    switch = reader.optional(table.BACKUP)
    if reader.problems:
        raise ConfigurationError(reader.problems[0])
    return reader.given(table.BACKUP_TO) if switch is None else switch


def destination_of(directory: Path, variables: Mapping[str, str]) -> BackupDestination | None:
    """Return the destination as this host reaches it, or None for the local volume. Raises ConfigurationError."""
    key_files = {
        name: str(directory / os.path.expanduser(path))  # noqa: PTH111 - pathlib's can raise
        for name in KEY_FILES
        if (path := variables.get(name, "").strip())
    }
    return configured_destination({**variables, **key_files})


def keys_to_deploy(directory: Path, running: Collection[str]) -> tuple[BackupKeys, bool]:
    """Return the directory's keys or else new ones, and whether they are new. Nothing is written.

    `running` has the fingerprints of the points' keys with which the service is deployed. Raises ConfigurationError if
    one of them is another key: the points would go on under a key of which the operator has kept no copy.
    """
    found = find_keys(directory)
    if set(running) - ({found.points.fingerprint} if found else set()):
        problem = f"another key than that in {directory}" if found else f"a key that {directory} does not have"
        raise ConfigurationError(
            f"the backup service runs with {problem}. Put its {POINTS_KEY_FILE} or {KEY_FILE} there. If both are lost, "
            f"so are its points. To begin again, set BACKUP=0 for one run of {UP}"
        )
    if found and not found.directory_recipient:
        raise ConfigurationError(f"the key in {directory} is incomplete. Put your copy of {KEY_FILE} there")
    return found or BackupKeys.generate(), found is None


@dataclass(frozen=True, slots=True)
class BackupSetup:
    """What the next deployment gives to the backup service, beside its settings."""

    directory: Path  # where the key files belong
    destination: BackupDestination | None
    keys: BackupKeys
    is_key_new: bool  # it is in no file until `store_keys` is called
    files: ClusterFiles

    @property
    def fingerprint(self) -> str:
        """A name for the sealed directory, which changes only with its content."""
        return sealing.fingerprint(self.files, self.keys)

    @property
    def warnings(self) -> tuple[str, ...]:
        return tuple(f"restore points will lack a file: {reason}" for reason in self.files.left_out)

    def sealed(self) -> bytes:
        return sealing.seal(self.files, self.keys)

    def store_keys(self) -> None:
        """Write the key files that are missing. Call it after consent, and before the service gets the key.

        Raises Busy, CommandFailed or ConfigurationError.
        """
        stored, _ = ensure_keys(self.directory, self.keys)
        if stored.points != self.keys.points:
            raise Busy(f"another command has just put a key of backups into {self.directory}. Type this again")

    def closing_line(self) -> str:
        """Return what `up` says in the end: where the points go, and what the operator has to do about them."""
        if self.destination is None:
            place = (
                "Restore points stay on the hosts, and outlast a lost one if there are several, but "
                "a lost site is not covered: set BACKUP_TO in .env."
            )
        else:
            place = f"Restore points go to {self.destination}."
        key_file = self.directory.absolute() / KEY_FILE
        return f"{place} Keep their key elsewhere:  {key_file}" if key_file.exists() else place
