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
    exchanges: tuple[str, ...] = ()  # the labels of the first few that route to any of the queues


@dataclass(frozen=True, slots=True)
class JanitorNote:
    """Something that a broker's janitor did, or keeps failing to do."""

    serial: int  # grows within one boot
    kind: str  # of its event in the history
    text: str
