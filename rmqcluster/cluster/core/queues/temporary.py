"""The exclusive and transient queues of a lost member, which RabbitMQ 4.2 and newer leave in place."""

from dataclasses import dataclass

from rmqcluster.base.config.policy import Removal as Removal

SETTING = "RMQCLUSTER_REMOVE_TEMPORARY_QUEUES"


@dataclass(frozen=True, slots=True)
class StrandedQueues:
    """The temporary queues of a member that does not run."""

    node: str
    count: int
    labels: tuple[str, ...]  # of the first few
    exchanges: tuple[str, ...] = ()  # the labels of the first few that route to any of the queues
    is_recent: bool = False  # the janitors may be removing them right now


@dataclass(frozen=True, slots=True)
class JanitorNote:
    """Something that a broker's janitor did, or keeps failing to do."""

    serial: int  # grows within one boot
    kind: str  # of its event in the history
    text: str
