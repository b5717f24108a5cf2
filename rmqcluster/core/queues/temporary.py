"""The exclusive and transient queues of a lost member, which RabbitMQ 4.2 and newer leave in place."""

from dataclasses import dataclass
from enum import StrEnum, auto

SETTING = "RMQCLUSTER_REMOVE_TEMPORARY_QUEUES"


class Removal(StrEnum):
    """What has to be known of a member before its temporary queues are removed."""

    NEVER = auto()
    EXITED = auto()
    UNREACHABLE = auto()


@dataclass(frozen=True, slots=True)
class StrandedQueues:
    """The temporary queues of a member that does not run."""

    node: str
    count: int
    labels: tuple[str, ...]  # of the first few
