"""Records for risks: things that do no harm yet, but lead to an outage or a loss if nobody acts.

Those are certificates that will expire, backups that are overdue or incomplete, messages with only one copy, and a
RabbitMQ that lacks protections. `cluster/status/risks.py` finds them.

`TlsState` is what a member announces about its certificates, and `is_near_end` says when to warn that one will expire.
"""

from dataclasses import dataclass, replace
from enum import StrEnum, auto

from rmqcluster.cluster.core.points import Gap, PointsRecord

DAY_SECONDS = 86400
WEEK_DAYS = 7


class RiskKind(StrEnum):
    """What is at risk. The values are announced, stored and sent in notifications, so they must not change."""

    CERTIFICATE = auto()
    CA = auto()
    PUBLIC_CERTIFICATE = auto()
    BACKUP = auto()  # the last backup is too old
    BACKUP_FAILURE = auto()  # the last backup has failed
    POINTS = auto()  # restore points have stopped
    POINT_GAPS = auto()  # they lack something that they should have, or some are lost
    POINT_ROOM = auto()  # they are removed early, for lack of room
    POINT_EXPIRY = auto()  # old ones cannot be removed
    POINT_COPIES = auto()  # some local ones are on one host only, although the cluster has several
    STANDBY = auto()  # it is late, or does not fit the serving site
    VERSION = auto()  # a member's RabbitMQ is too old or too new for some protections
    SINGLE_COPIES = auto()  # messages of unmarked queues have one copy, or are in no restore point


@dataclass(frozen=True, slots=True)
class Risk:
    """One risk as the operator is told of it."""

    text: str
    do: str  # what to do about it; an `Advice` if it names a command
    reminder_days: int  # after how many days its notification is repeated


@dataclass(frozen=True, slots=True)
class BackupFacts:
    """What the brokers know of backups and restore points, as the lease holder announces it. Times are Unix seconds.

    It includes the lease holder's own limit, so that all readers agree on whether a backup is overdue.
    """

    at: float | None = None  # of the last manual backup; None if there was none
    messages_at: float | None = None  # of the last one with the messages of all queues
    points: PointsRecord | None = None  # None without a backup service
    overdue_hours: int = 0  # the age at which a backup is overdue; 0 means never
    gap: Gap | None = None  # the classic queues' messages that the last manual backup lacks
    failure: str = ""  # why the last unattended manual backup has failed; "" unless it has
    # The service's clock may be wrong, so the lease holder measures these by its own.
    unchanged_seconds: float = 0  # for how long it has found `points` not to be renewed
    renewed_within_seconds: float | None = None  # how long ago that was renewed at most; None if it saw no renewal
    last_known_seconds: float = 0  # for how long it has known of the newest point

    def following(self, earlier: "BackupFacts | None", seconds: float) -> "BackupFacts":
        """Return these facts as they are announced, given those that were read so many seconds before."""
        if not (earlier and earlier.points and self.points):
            return self
        old, new = earlier.points.last, self.points.last
        # A correction only sets a point's time back. A later time is that of another point, in a volume that was wiped.
        is_same_point = old and new and old.number == new.number and new.at <= old.at
        facts = replace(self, last_known_seconds=round(earlier.last_known_seconds + seconds, 1) if is_same_point else 0)
        if advance := self.points.renewed_at - earlier.points.renewed_at:
            # A renewal that was long on its way has advanced by less than it has taken. That is no wrong clock.
            delay = max(0, earlier.unchanged_seconds - advance)
            return replace(facts, renewed_within_seconds=round(seconds + delay, 1))
        within = earlier.renewed_within_seconds
        return replace(
            facts,
            unchanged_seconds=round(earlier.unchanged_seconds + seconds, 1),
            renewed_within_seconds=None if within is None else round(within + seconds, 1),
        )

    @property
    def newest_at(self) -> float | None:
        """The time of the newest backup, or of the newest point that has left the cluster's hosts."""
        points = self._remote_points
        return _latest(self.at, points.last.at if points and points.last else None)

    @property
    def newest_messages_at(self) -> float | None:
        """Like `newest_at`, among those that have the messages of all quorum queues and streams."""
        points = self._remote_points
        return _latest(self.messages_at, points.messages_at if points else None)

    @property
    def _remote_points(self) -> PointsRecord | None:
        """The record of points, unless they are local: those must not hide that backups to another site have ended."""
        return self.points if self.points and self.points.last and not self.points.last.is_local else None


def _latest(*times: float | None) -> float | None:
    return max((at for at in times if at is not None), default=None)


WARNING_DAYS = {RiskKind.CERTIFICATE: 30, RiskKind.CA: 30, RiskKind.PUBLIC_CERTIFICATE: 14}
# No warning is given while more than this share of a certificate's lifetime is left. ACME clients renew when a third is
# left, so a short-lived certificate would otherwise always cause one.
WARNING_SHARE = 0.25


def is_near_end(kind: RiskKind, not_before: int, not_after: int, now: float) -> bool:
    """Tell whether it is time to warn that a certificate will expire. Times are Unix seconds."""
    return not_after - now < min(WARNING_DAYS[kind] * DAY_SECONDS, WARNING_SHARE * (not_after - not_before))


@dataclass(frozen=True, slots=True)
class TlsState:
    """A member's TLS mode, and how many days its certificates have left.

    Days are rounded down and never negative: 0 means that less than a day is left, or that the certificate has expired.
    None means unknown.
    """

    mode: str  # the value of RMQCLUSTER_TLS
    certificate_days: int | None = None
    ca_days: int | None = None  # for whichever CA in the certificate's chain expires first
    # For the optional second certificate, which clients get if they ask for one of its names by SNI. It is also None
    # if there is no such certificate.
    public_certificate_days: int | None = None
    # The `RiskKind` of each certificate that is near its end. It is None if a file is unreadable.
    expiring: tuple[str, ...] | None = None
    expired: tuple[str, ...] | None = None  # like `expiring`, for those that are past their end

    def days_left(self, kind: RiskKind) -> int | None:
        return {
            RiskKind.CERTIFICATE: self.certificate_days,
            RiskKind.CA: self.ca_days,
            RiskKind.PUBLIC_CERTIFICATE: self.public_certificate_days,
        }[kind]

    def is_expiring(self, kind: RiskKind) -> bool | None:
        """Tell whether this certificate is near its end, or return None if that is unknown.

        `expiring` decides if it is set, because the member has computed it with `is_near_end`, from the whole lifetime.
        If one file is unreadable, the days that the other certificates have left are compared with `WARNING_DAYS`.
        """
        if self.expiring is not None:
            return kind in self.expiring
        days = self.days_left(kind)
        return None if days is None else days < WARNING_DAYS[kind]
