"""The record in which the backup service tells the cluster about its restore points. Pure.

The brokers keep it as JSON text in a global parameter, so it survives the loss of Redis, of a member and of the service
itself. The lease holder reads it at each inspection, and announces it. Times are Unix seconds.
"""

from dataclasses import dataclass, replace
from enum import StrEnum, auto

from rmqcluster.cluster.core.sites import StandbyNews

POINTS_PARAMETER = "rmqcluster_points"
REQUEST_PARAMETER = f"{POINTS_PARAMETER}_request"  # see `backups/deciding/point_requests.py`
PASSWORDS_PARAMETER = "rmqcluster_next_passwords"  # see `backups/storing/next_passwords.py`
# Whoever removes the service imports these definitions afterwards. Otherwise `status` would report it as dead.
SERVICE_REMOVED = {"global_parameters": [{"name": POINTS_PARAMETER, "value": ""}]}
RENEW_SECONDS = 20.0  # how often the working instance of the service writes the record, even without news


class GapKind(StrEnum):
    """What a point can lack. The values are stored and announced, so they must not change."""

    CLASSIC = auto()  # the messages of durable classic queues, which can never be read
    SERIES = auto()  # all messages, since the internals of this RabbitMQ are unknown
    TOO_LARGE = auto()  # the messages of queues that do not fit into the local volume
    UNREADABLE = auto()  # the messages of queues that have failed to answer
    CONVERSION = auto()  # queues that are being converted
    DEFINITIONS = auto()  # rows to which other definitions refer
    TASKS = auto()  # the task database
    TASKS_OFF = auto()  # the same, because the service is not given its address
    OTHER_TABLES = auto()  # tables in that database that are not rmqcluster's
    DIRECTORY = auto()  # the cluster's directory
    SETUP = auto()  # the files of a cluster that was set up by hand, and so has no such directory


# These follow from how the cluster is set up. A point that has no others is as complete as a point can be.
LASTING_GAPS = frozenset({GapKind.CLASSIC, GapKind.TASKS_OFF, GapKind.OTHER_TABLES, GapKind.SETUP})


class ObstacleKind(StrEnum):
    """Why no point is made. The values are stored and announced, so they must not change."""

    BLANK = auto()  # the cluster is not provisioned yet
    FOREIGN = auto()  # the destination has the points of another cluster
    RESTORING = auto()  # a restore has not ended
    CLOSED = auto()  # the site does not serve
    DESTINATION = auto()  # it is away, full or damaged
    BROKERS = auto()  # they cannot be read
    FAULT = auto()  # a fault in the service itself


@dataclass(frozen=True, slots=True)
class Gap:
    """Something that a point lacks."""

    kind: str  # a `GapKind`, or one of a later release
    detail: str = ""  # the names of the queues, or the reason
    queues: int = 0
    messages: int = 0  # as far as they were counted
    uncounted: int = 0  # how many of the queues have not said how many they have

    @property
    def is_lasting(self) -> bool:
        return self.kind in LASTING_GAPS


@dataclass(frozen=True, slots=True)
class LastPoint:
    """The newest point that has arrived at its destination."""

    number: int
    at: float
    place: str  # the destination's address without a login, or the name of the host whose local volume has it
    is_local: bool
    gaps: tuple[Gap, ...] = ()


@dataclass(frozen=True, slots=True)
class PointCopy:
    """The newest local point that is whole on a second host."""

    host: str
    number: int  # 0 from a host that has no room for the newest
    at: float
    cramped_host: str = ""  # one whose copy lacks earlier points, because its volume is full
    sole_host: str = ""  # one with earlier points that have not been copied


@dataclass(frozen=True, slots=True)
class Obstacle:
    """Why the last attempt to make a point has failed, or was not made."""

    kind: str  # an `ObstacleKind`, or one of a later release
    detail: str = ""


@dataclass(frozen=True, slots=True)
class PointAnswer:
    """The outcome of the first attempt that began after a command's request for a point."""

    token: str  # the request's
    number: int | None = None  # the point's, if one was made
    obstacle: Obstacle | None = None  # otherwise
    lacking: tuple[str, ...] | None = None  # a digest for each queue that is a gap; None if that is unknown


@dataclass(frozen=True, slots=True)
class PointsRecord:
    """What the working instance of the backup service has last said."""

    host: str  # where that instance runs
    instance: str  # differs for each start of a process
    every_seconds: float
    renewed_at: float
    since: float  # when the service first worked on this cluster
    last: LastPoint | None = None
    complete_at: float | None = None  # the time of the newest point that has only lasting gaps
    messages_at: float | None = None  # that of the newest one with the messages of all quorum queues and streams
    obstacle: Obstacle | None = None
    answer: PointAnswer | None = None  # to the last request
    read_messages: int | None = None  # by the present or last attempt; None if the service takes no requests
    is_cramped: bool = False  # the bound of the local volume has removed points before their time
    is_yielding: bool = False  # it keeps failing at the destination, which may be the fault of its own host
    expiry_failure: str = ""  # why old points could not be removed, several times in a row
    used_takeover: str = ""  # the token of the takeover that was in force at the last point; see `succession.py`
    lost_points: int = 0  # how many were lately found to be gone or damaged
    lost_warning_seconds: float = 0  # how much longer that is reported; each point takes one interval off
    oldest_at: float | None = None  # the time of the first point that is kept
    is_offered: bool = False  # Other hosts may copy its local points.
    copy: PointCopy | None = None
    uncopied_since: float | None = None  # since when a point that is offered has been on this host only
    alarm_bytes: int = 0  # the most free space that a member's disk alarm demands, which a copy has to leave
    standby: StandbyNews | None = None

    @property
    def is_last_copied(self) -> bool:
        return bool(self.last and self.copy and (self.copy.number, self.copy.at) == (self.last.number, self.last.at))

    def with_copy(self, is_offered: bool, copy: PointCopy | None, now: float) -> "PointsRecord":
        """Return the record with the newest copy that was lately reported, if any was."""
        is_new = copy is not None and (self.copy is None or copy.number != self.copy.number)
        if copy and self.copy and not is_new:  # Its time here has followed any clock that was set back.
            copy = replace(copy, at=self.copy.at)
        record = replace(self, is_offered=is_offered, copy=copy if is_offered else None)
        if not is_offered or self.last is None or not self.last.is_local or record.is_last_copied:
            return replace(record, uncopied_since=None)
        since = now if self.uncopied_since is None else self.uncopied_since
        if record.copy and is_new:  # The point after that one was not made sooner.
            since = max(since, min(now, record.copy.at + self.every_seconds))
        return replace(record, uncopied_since=since)

    def renewed_between(self, earliest: float, latest: float) -> "PointsRecord":
        """Return a record that was renewed between these times. If its clock says otherwise, all of its times move."""
        moment = min(max(self.renewed_at, earliest), latest)
        ahead = self.renewed_at - moment
        if not ahead:
            return self

        def corrected(at: float | None) -> float | None:
            return None if at is None else max(0, at - ahead)

        return replace(
            self,
            renewed_at=moment,
            since=corrected(self.since) or 0,
            last=self.last and replace(self.last, at=corrected(self.last.at) or 0),
            complete_at=corrected(self.complete_at),
            messages_at=corrected(self.messages_at),
            oldest_at=corrected(self.oldest_at),
            uncopied_since=corrected(self.uncopied_since),
            copy=self.copy and replace(self.copy, at=corrected(self.copy.at) or 0),
        )
