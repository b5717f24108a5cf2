"""The settings on which a supervisor's decisions depend. The pure rules import this, so it does no I/O."""

from dataclasses import dataclass
from enum import StrEnum, auto

MONITOR_USER = "rmqcluster-monitor"  # the supervisors' own account in the broker

SIZES = (1, 3, 5, 7)  # the supported numbers of members


class Removal(StrEnum):
    """What has to be known about a lost member before its temporary queues are removed."""

    NEVER = auto()  # They stay until its broker starts again.
    EXITED = auto()  # Its broker is known to have exited.
    UNREACHABLE = auto()  # It is enough that a majority runs and cannot reach it.


class JoinMode(StrEnum):
    """How a blank node joins: through peer discovery as its broker boots, or with `rabbitmqctl join_cluster`."""

    BOOT = "boot"
    RABBITMQCTL = "rabbitmqctl"


@dataclass(frozen=True, slots=True)
class Policy:
    """The sizes and times on which decisions depend.

    `table.py` describes the setting behind each field but `grace_seconds`, which `load` takes from the peer timeout.
    """

    size: int = 3
    heartbeat_seconds: float = 1.0
    ttl_seconds: float = 3.0
    redis_wait_seconds: float = 120.0
    master_wait_seconds: float = 180.0
    stop_seconds: float = 8.0
    settle_seconds: float = 10.0
    join: JoinMode = JoinMode.BOOT
    frozen_seconds: float = 60.0  # 0 means that a frozen broker is never restarted
    backup_overdue_hours: int = 26  # lets a daily backup be two hours late; 0 turns the warning off
    grace_seconds: float = 15.0  # how long silence has to last before anything is done that cannot be undone
    set_aside: bool = True
    accepted_links: tuple[tuple[str, str], ...] = ()  # pairs of node names
    accepted_rabbitmq: str | None = None  # a series, such as "4.2"
    replicas_max: int = 3

    @property
    def roll_call_seconds(self) -> float:
        """How long all members need to write to an emptied Redis: one heartbeat, and a second for slow replies."""
        return self.heartbeat_seconds + 1.0

    @property
    def claim_seconds(self) -> float:
        """How long the claim to found the cluster lasts without renewal.

        It is long, because booting brokers can stall a small host for many TTLs.
        """
        return max(30.0, 2 * self.ttl_seconds)

    @property
    def slow_boot_seconds(self) -> float:
        """How long a founding may take while it makes progress."""
        return 3 * self.master_wait_seconds

    @property
    def majority(self) -> int:
        return self.size // 2 + 1

    @property
    def replicas(self) -> int:
        """How many replicas a queue gets by default."""
        return min(self.replicas_max, self.size)
