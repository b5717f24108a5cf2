"""Opens the storage of a destination. The libraries for S3 and sftp are large, so each is loaded only when needed."""

from rmqcluster.destinations.destination import Destination, S3Destination, SftpDestination
from rmqcluster.destinations.directory_storage import DirectoryStorage, Disks
from rmqcluster.destinations.patience import PATIENCE_SECONDS
from rmqcluster.destinations.storage import Storage


def open_storage(
    destination: Destination, disks: Disks | None = None, patience_seconds: float = PATIENCE_SECONDS
) -> Storage:
    """Return a storage, which connects when it is first used. Raises ConfigurationError.

    Whoever writes must give `disks`; see `DirectoryStorage`.
    """
    if isinstance(destination, S3Destination):
        from rmqcluster.destinations.s3_storage import S3Storage

        return S3Storage(destination, patience_seconds)
    if isinstance(destination, SftpDestination):
        from rmqcluster.destinations.sftp_storage import SftpStorage

        return SftpStorage(destination, patience_seconds)
    return DirectoryStorage(destination.path, disks, patience_seconds)
