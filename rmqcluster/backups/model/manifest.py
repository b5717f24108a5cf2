"""What a backup file or a restore point says about itself. Pure."""

from dataclasses import asdict, dataclass
from datetime import datetime


@dataclass(frozen=True, slots=True)
class Dumped:
    """Facts about the task database, read just before it was dumped."""

    postgres: int  # major version
    schema: str  # the schema's revision; "" if no scheduler has created its tables
    tasks: int  # their number


@dataclass(frozen=True, slots=True)
class Manifest:
    """What a backup says about itself: when it was taken, of which cluster, and by which versions."""

    at: datetime
    cluster_id: str
    rmqcluster: str
    rabbitmq: str
    database: Dumped | None  # None if the backup has no task database
    internal_exchanges_included: bool = False  # also False in a backup of an earlier release, which lacks this field
    is_exact: bool = False  # see `Inventory.is_exact`
    messages_included: bool = False

    def as_json(self) -> dict[str, object]:
        return asdict(self) | {"at": self.at.isoformat(timespec="seconds")}
