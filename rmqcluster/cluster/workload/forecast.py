"""Predicts when a member's disk or memory will reach its alarm.

Both fill up under healthy traffic too: the quorum queues' write-ahead log grows until it is flushed, and a stream grows
until it reaches its size limit. So two values are followed: everything that is used, and the *lasting* part that a
flush will leave. The first counts if the alarm would come before the next flush, and otherwise only the second.

A *scale* is an index into WINDOWS, the lengths of time over which growth is measured.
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
REACH = 6  # a forecast looks ahead this many times the length of its window, or twice as far for an active warning
# Memory use is noisy. So while most messages are being consumed, its alarm counts only if it would come within
# this share of the time until the next flush.
_BEFORE_FLUSH = 2 / 3
_MEMORY_OF_UNFLUSHED = 2  # Erlang's allocators take up to this many times the size of the log's entries


@dataclass(frozen=True, slots=True)
class Forecast:
    """A prediction of when a member reaches its alarm for one resource, at the present rate."""

    resource: Subject
    member: MemberSample
    room: int  # bytes until the alarm
    rate: float  # bytes per second; 0 if the alarm is raised already
    scale: int  # the index of the window that shows this growth
    log_rate: float = 0.0  # the growth of the write-ahead log, if its flushes take some of the room

    @property
    def latest_seconds(self) -> float:
        """The time until the room is used up, and the alarm stays."""
        return self.room / self.rate if self.room > 0 else 0.0

    @property
    def earliest_seconds(self) -> float:
        """The time until the first flush of the log that may raise the alarm for a moment, or `latest_seconds`.

        During a flush, the full log and its copy are both on disk. RabbitMQ may or may not check the disk just then.
        """
        member = self.member
        if self.log_rate <= 0 or not member.log_limit:
            return self.latest_seconds
        unfilled_bytes = max(0, member.log_limit - (member.log_bytes or 0))
        next_flush = unfilled_bytes / self.log_rate
        period = member.log_limit / self.log_rate
        until_too_full = (self.room - unfilled_bytes - member.live_bytes) / self.rate
        harmless_flushes = max(0, math.ceil((until_too_full - next_flush) / period))
        return min(self.latest_seconds, next_flush + period * harmless_flushes)

    @property
    def seconds(self) -> float:
        """The single time that is shown: the harmonic mean of earliest and latest, whose relative error is the same
        for both.
        """
        earliest = self.earliest_seconds
        latest = self.latest_seconds
        return 2 * earliest * latest / (earliest + latest) if latest else 0.0


def forecasts(check: Check) -> list[Forecast]:
    """Return a forecast for each alarm that is raised or in sight, the soonest first.

    Of the raised alarms, those that no copy explains come first.
    """
    in_sight = [forecast for member in check.sample.members for forecast in _of_member(check, member) if forecast]
    return sorted(in_sight, key=lambda forecast: (forecast.seconds, forecast.member.node in check.sample.receiving))


def _of_member(check: Check, member: MemberSample) -> Iterator[Forecast | None]:
    """Yield the member's forecasts for disk and memory, as far as it measures them. None means no alarm in sight.

    If the size of its write-ahead log is unknown there are none, even for an alarm that is raised.
    """
    if member.log_bytes is None:
        return
    log = check.trend((WarningKind.ALARM, DISK, f"log {member.node}"), member.log_bytes, WINDOWS)
    if member.disk_free is not None and member.disk_limit is not None:
        room = member.disk_free - member.disk_limit
        # Only the growth of `used` matters, so the disk's total size need not be known.
        used = -member.disk_free - _bounded_bytes(member, room)
        yield _forecast(check, Forecast(DISK, member, room, 0, 0), used, member.log_bytes - member.live_bytes, log)
    if member.memory_used is not None and member.memory_limit is not None:
        room = member.memory_limit - member.memory_used
        freed_by_flush = _MEMORY_OF_UNFLUSHED * member.unflushed_memory
        yield _forecast(check, Forecast(MEMORY, member, room, 0, 0), member.memory_used, freed_by_flush, log)


def _bounded_bytes(member: MemberSample, room: int) -> int:
    """Return the size of the streams that will reach their own limits before the room is used up."""
    bounded = 0
    for stream in sorted(member.bounded_streams, key=lambda stream: stream.limit - stream.used):
        room -= max(0, stream.limit - stream.used)
        bounded += stream.used if room > 0 else 0
    return bounded


def _forecast(check: Check, present: Forecast, used: int, freed_by_flush: int, log: Trend) -> Forecast | None:
    """Record the use of one resource, and return a forecast if its alarm is raised or in sight.

    `present` has the resource, the member and its room. `log` is the trend of the write-ahead log's size. A new
    forecast needs steady growth over a whole window. In the window of an active warning, recent growth is enough and
    the forecast may look twice as far ahead, so that the warning does not come and go.
    """
    resource = present.resource
    member = present.member
    room = present.room
    # What a copy or a boot takes stops growing by itself. The trends begin anew afterwards, so they never include it.
    if member.node in check.sample.receiving or (resource == MEMORY and member.node in check.sample.settling):
        return present if room <= 0 else None
    everything = check.trend((WarningKind.ALARM, resource, f"all {member.node}"), used, WINDOWS)
    lasting = check.trend((WarningKind.ALARM, resource, f"lasting {member.node}"), used - freed_by_flush, WINDOWS)
    if room <= 0:
        return present
    raised = check.raised(WarningKind.ALARM).get(resource)
    is_noisy = resource == MEMORY and 2 * member.live_bytes < log.value
    for scale, window_seconds in enumerate(WINDOWS):
        horizon = REACH * check.scaled(window_seconds)
        is_followed = raised is not None and raised.follow_up.scale == scale
        before_flush = (_BEFORE_FLUSH if is_noisy else 1) * _flush_seconds(member, log, scale)
        for trend, valid_seconds in ((everything, before_flush), (lasting, math.inf)):
            window = trend.windows[scale]
            log_rate = _log_rate(check, log) if trend is lasting and resource == DISK else 0.0
            recent = Forecast(resource, member, room, trend.recent_rate(scale), scale, log_rate)
            if recent.rate <= 0 or recent.earliest_seconds > min(2 * horizon, valid_seconds):
                continue
            steady = replace(recent, rate=window.rate) if window.rises() else None
            if steady and steady.earliest_seconds <= min(horizon * (2 if is_followed else 1), valid_seconds):
                return steady
            if is_followed:
                return recent
    return None


def _log_rate(check: Check, log: Trend) -> float:
    """Return how fast the write-ahead log grows, measured since its last flush or over the shortest window."""
    first = next((floor for floor in log.windows[0].floors if log.fell_at <= floor.at < log.at), None)
    if first is None:
        return max(0.0, log.change if log.change >= 0 else log.value) / max(1.0, check.sample_seconds)
    return (log.value - first.value) / (log.at - first.at)


def _flush_seconds(member: MemberSample, log: Trend, scale: int) -> float:
    """Estimate the time until the write-ahead log is flushed; infinite if it does not grow.

    Return 0 if it was flushed within the window, because then only the lasting growth means anything.
    """
    first = log.windows[scale].floors[0]
    if log.fell_at > first.at:
        return 0.0
    if log.value <= first.value:
        return math.inf
    rate = max(log.recent_rate(scale), (log.value - first.value) / (log.at - first.at))
    return max(0.0, member.log_limit - log.value) / rate
