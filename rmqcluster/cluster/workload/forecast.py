"""When a member's disk or memory will reach its alarm.

Both fill up under healthy traffic too: the write-ahead log grows until it is flushed, and a stream until it has its
size. So two values are followed. All growth counts if the alarm would come before the flush, and otherwise only what
the flush will leave.
"""

import math
from collections.abc import Iterator
from dataclasses import dataclass, replace

from rmqcluster.cluster.core.workload.report import Subject, SubjectType, WarningKind
from rmqcluster.cluster.core.workload.sample import MemberSample
from rmqcluster.cluster.workload.check import HOUR, MINUTE, Check
from rmqcluster.cluster.workload.series import Trend

DISK, MEMORY = (Subject(SubjectType.RESOURCE, "", name) for name in ("disk", "memory"))
WINDOWS = (2.5 * MINUTE, 15 * MINUTE, HOUR, 6 * HOUR)
REACH = 6  # a forecast looks ahead at most so many times as far as it has looked back
# Memory is noisy. So while messages are being consumed, its alarm has to come within this share of the time to a flush.
_BEFORE_FLUSH = 2 / 3
_MEMORY_OF_UNFLUSHED = 2  # allocators take up to so many times the size of the entries


@dataclass(frozen=True, slots=True)
class Forecast:
    resource: Subject
    member: MemberSample
    room: int  # bytes until the alarm
    rate: float  # 0 if it is raised already
    scale: int  # the window that shows it
    log_rate: float = 0.0  # of the write-ahead log, if its flushes take some of the room

    @property
    def latest_seconds(self) -> float:
        return self.room / self.rate if self.room > 0 else 0.0

    @property
    def earliest_seconds(self) -> float:
        """During a flush, the full log and its copy are both on disk. RabbitMQ may or may not look just then."""
        member = self.member
        if self.log_rate <= 0 or not member.log_limit:
            return self.latest_seconds
        unfilled = max(0, member.log_limit - (member.log_bytes or 0))
        next_flush, period = unfilled / self.log_rate, member.log_limit / self.log_rate
        too_full = (self.room - unfilled - member.live_bytes) / self.rate
        return min(self.latest_seconds, next_flush + period * max(0, math.ceil((too_full - next_flush) / period)))

    @property
    def seconds(self) -> float:
        """The one figure whose relative error is the same for both."""
        earliest, latest = self.earliest_seconds, self.latest_seconds
        return 2 * earliest * latest / (earliest + latest) if latest else 0.0


def forecasts(check: Check) -> list[Forecast]:
    """The alarms that are raised or in sight, the soonest first."""
    in_sight = [forecast for member in check.sample.members for forecast in _of_member(check, member) if forecast]
    return sorted(in_sight, key=lambda forecast: forecast.seconds)


def _of_member(check: Check, member: MemberSample) -> Iterator[Forecast | None]:
    if member.log_bytes is None:
        return
    log = check.trend((WarningKind.ALARM, DISK, f"log {member.node}"), member.log_bytes, WINDOWS)
    if member.disk_free is not None and member.disk_limit is not None:
        room = member.disk_free - member.disk_limit
        used = -member.disk_free - _bounded_bytes(member, room)
        yield _forecast(check, Forecast(DISK, member, room, 0, 0), used, member.log_bytes - member.live_bytes, log)
    if member.memory_used is not None and member.memory_limit is not None:
        room, passing = member.memory_limit - member.memory_used, _MEMORY_OF_UNFLUSHED * member.unflushed_memory
        yield _forecast(check, Forecast(MEMORY, member, room, 0, 0), member.memory_used, passing, log)


def _bounded_bytes(member: MemberSample, room: int) -> int:
    """Of the streams that will stop growing before the room is used up."""
    bounded = 0
    for stream in sorted(member.bounded_streams, key=lambda stream: stream.limit - stream.used):
        room -= max(0, stream.limit - stream.used)
        bounded += stream.used if room > 0 else 0
    return bounded


def _forecast(check: Check, present: Forecast, used: int, passing: int, log: Trend) -> Forecast | None:
    resource, member, room = present.resource, present.member, present.room
    everything = check.trend((WarningKind.ALARM, resource, f"all {member.node}"), used, WINDOWS)
    lasting = check.trend((WarningKind.ALARM, resource, f"lasting {member.node}"), used - passing, WINDOWS)
    if room <= 0:
        return present
    raised = check.raised(WarningKind.ALARM).get(resource)
    is_doubtful = resource == MEMORY and 2 * member.live_bytes < log.value
    for scale, window_seconds in enumerate(WINDOWS):
        horizon = REACH * check.scaled(window_seconds)
        is_followed = raised is not None and raised.follow_up.scale == scale
        before_flush = (_BEFORE_FLUSH if is_doubtful else 1) * _flush_seconds(member, log, scale)
        for trend, until in ((everything, before_flush), (lasting, math.inf)):
            window = trend.windows[scale]
            log_rate = _log_rate(check, log) if trend is lasting and resource == DISK else 0.0
            recent = Forecast(resource, member, room, trend.recent_rate(scale), scale, log_rate)
            if recent.rate <= 0 or recent.earliest_seconds > min(2 * horizon, until):
                continue
            steady = replace(recent, rate=window.rate) if window.rises() else None
            if steady and steady.earliest_seconds <= min(horizon * (2 if is_followed else 1), until):
                return steady
            if is_followed:
                return recent
    return None


def _log_rate(check: Check, log: Trend) -> float:
    """Since its last flush, or over the shortest window."""
    first = next((floor for floor in log.windows[0].floors if log.fell_at <= floor.at < log.at), None)
    if first is None:
        return max(0.0, log.change if log.change >= 0 else log.value) / max(1.0, check.sample_seconds)
    return (log.value - first.value) / (log.at - first.at)


def _flush_seconds(member: MemberSample, log: Trend, scale: int) -> float:
    """0 if the log was flushed within that window: then only what lasts says anything."""
    first = log.windows[scale].floors[0]
    if log.fell_at > first.at:
        return 0.0
    if log.value <= first.value:
        return math.inf
    rate = max(log.recent_rate(scale), (log.value - first.value) / (log.at - first.at))
    return max(0.0, member.log_limit - log.value) / rate
