"""Records about a lost member's temporary queues, which are its exclusive and its transient ones.

RabbitMQ 4.2 and newer leave those queues in place, where they block their clients. The janitors remove them.
"""

from dataclasses import dataclass

SETTING = "RMQCLUSTER_REMOVE_TEMPORARY_QUEUES"


@dataclass(frozen=True, slots=True)
class StrandedQueues:
    """The temporary queues that are left of one member that is down."""

    node: str
    count: int
    labels: tuple[str, ...]  # "VHOST NAME" of the first few queues
    exchanges: tuple[str, ...] = ()  # the same for the first few exchanges that route to any of the queues
    is_recent: bool = False  # the janitors may be removing them right now


@dataclass(frozen=True, slots=True)
class JanitorNote:
    """A report of something that a broker's janitor did, or keeps failing to do."""

    serial: int  # rises with each note during one boot of the broker
    kind: str  # the kind of the event that it becomes in the history
    text: str
