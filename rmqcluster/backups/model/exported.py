"""The definitions as the backup service has read them for a point. Pure."""

from dataclasses import dataclass

from rmqcluster.backups.model.contents import Inventory, QueueName
from rmqcluster.backups.model.references import Reference


@dataclass(frozen=True, slots=True)
class Exported:
    """One reading of the definitions."""

    inventory: Inventory  # without a conversion's journal and helper queues
    is_converting: bool = False
    lacking: frozenset[Reference] = frozenset()  # what its rows refer to, but do not define

    @property
    def queues(self) -> set[QueueName]:
        return {(row["vhost"], row["name"]) for row in self.inventory.rows("queues")}
