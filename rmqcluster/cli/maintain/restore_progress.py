"""The mark in a directory that a restore on blank hosts has written, so that the same command continues there."""

from datetime import datetime
from pathlib import Path

from rmqcluster.access.session import Session
from rmqcluster.base import atomic
from rmqcluster.base.commands import Command
from rmqcluster.base.config import files
from rmqcluster.base.hosting import Hosting
from rmqcluster.cli.deployment import AnyDeployment
from rmqcluster.deploy.backups.cluster_files import ENV, RESTORE_MARK, STANDBY_MARK
from rmqcluster.errors import OperationRefused

MARK = Path(RESTORE_MARK)


def is_blank(deployment: AnyDeployment) -> bool:
    """Tell whether neither this directory nor any setting names a cluster, or only the one being restored here."""
    target = deployment.target
    if target.hosting is Hosting.HOSTS:
        settings = Session().settings
        return not (Path(ENV).exists() or settings.cookie or settings.accounts)
    return MARK.exists() and not target.option


def refuse_standby(deployment: AnyDeployment) -> None:
    """Raise OperationRefused in a standby's directory, since its backup service would undo a restore."""
    if Path(STANDBY_MARK).exists() and not deployment.target.option:
        raise OperationRefused(f"this is a standby, so nothing is restored. To let it serve:  {Command('promote')}")


def begin(backup_time: datetime, checksum: str) -> None:
    atomic.write_file(MARK, f"{backup_time.isoformat(timespec='seconds')} {checksum}".encode())


def begun_from() -> tuple[str, str]:
    """Return the time of the backup from which a restore has written this directory, and the checksum of its files."""
    time, _, checksum = files.read_text(MARK).partition(" ")
    return time, checksum


def end() -> None:
    MARK.unlink(missing_ok=True)


def end_for(deployment: AnyDeployment) -> None:
    """Remove the mark, unless an option names another cluster. A later restore would add its old messages unasked."""
    if MARK.exists() and not deployment.target.option:
        end()
