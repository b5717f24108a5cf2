"""The settings that decisions depend on. Pure."""

from dataclasses import dataclass
from enum import StrEnum, auto

MONITOR_USER = "rmqcluster-monitor"  # the supervisors' own account in the broker


class Removal(StrEnum):
    """What has to be known of a member before its temporary queues are removed."""

    NEVER = auto()
    EXITED = auto()
    UNREACHABLE = auto()


class JoinMode(StrEnum):
    BOOT = "boot"
    RABBITMQCTL = "rabbitmqctl"


@dataclass(frozen=True, slots=True)
class Policy:
    """The numbers that decisions depend on; filled from the settings."""

    size: int = 3
    heartbeat_seconds: float = 1.0
    ttl_seconds: float = 3.0
    redis_wait_seconds: float = 120.0
    master_wait_seconds: float = 180.0
    stop_seconds: float = 8.0
    settle_seconds: float = 10.0
    join: JoinMode = JoinMode.BOOT
    frozen_seconds: float = 60.0  # 0: a frozen broker is never restarted
    backup_overdue_hours: int = 26  # a daily backup may be two hours late; 0: never
    grace_seconds: float = 15.0  # how long silence has to last before anything is done that cannot be undone

    @property
    def roll_call_seconds(self) -> float:
        """Until all members have written to a Redis that was emptied: one heartbeat, and a second for slow replies."""
        return self.heartbeat_seconds + 1.0

    @property
    def claim_seconds(self) -> float:
        """How long a founding's claim lasts without renewal. Booting brokers can stall a small host for many TTLs."""
        return max(30.0, 2 * self.ttl_seconds)

    @property
    def slow_boot_seconds(self) -> float:
        """How long a first boot may take while it makes progress."""
        return 3 * self.master_wait_seconds

    @property
    def majority(self) -> int:
        return self.size // 2 + 1

    @property
    def replicas(self) -> int:
        """How many replicas a queue gets by default."""
        return min(3, self.size)
