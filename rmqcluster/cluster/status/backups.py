"""What the status says about backups and restore points: their ages, what they lack, and the risks. Pure.

The lease holder's last write to Redis stands in for the current time. Lateness is measured only up to its last
inspection, since the backup service may have made a point afterwards.
"""

from collections.abc import Iterator
from dataclasses import dataclass, replace

from rmqcluster.base.amounts import quantity
from rmqcluster.base.commands import CONVERT, STATUS, UP, Advice, Command
from rmqcluster.base.steps import steps
from rmqcluster.cluster.core.hosts import are_on_several_hosts
from rmqcluster.cluster.core.points import RENEW_SECONDS, Gap, GapKind, Obstacle, ObstacleKind, PointsRecord
from rmqcluster.cluster.core.risks import DAY_SECONDS, WEEK_DAYS, BackupFacts, Risk, RiskKind
from rmqcluster.cluster.core.sites import ASKING, SiteRole
from rmqcluster.cluster.status import sites
from rmqcluster.cluster.status.format import duration
from rmqcluster.cluster.status.model import BackupStatus, PointGap, PointStatus
from rmqcluster.cluster.status.picture import Note, Picture

# How late a point or the service's record may be. This allows for another host's taking over, and for an election.
LATE_SECONDS = 180.0
SILENT_SECONDS = 3 * RENEW_SECONDS  # a record that is older says nothing about the cause of a delay
POINT_RISKS = (RiskKind.POINTS, RiskKind.POINT_GAPS, RiskKind.POINT_ROOM, RiskKind.POINT_EXPIRY, RiskKind.POINT_COPIES)
_LOG = Command("logs backup")
_READ_LOG = Advice("see the backup service's log: ", _LOG)
_MORE_ROOM = Advice("set BACKUP_TO, or raise BACKUP_LOCAL_LIMIT, and: ", UP)
# For each obstacle, the cause and its remedy.
_OBSTACLES: dict[str, tuple[str, str]] = {
    ObstacleKind.BLANK: ("the cluster is not provisioned yet", Advice("see what it waits for: ", Command("explain"))),
    ObstacleKind.FOREIGN: (
        "the destination has the points of another cluster",
        Advice(
            "to replace that cluster, restore it with --take-over (docs/backup.md). Or set BACKUP_TO to a place of "
            "this cluster's own, and: ",
            UP,
        ),
    ),
    ObstacleKind.RESTORING: (
        "a restore has not ended",
        Advice("wait for the restore. If it was interrupted, repeat it, or give it up: ", Command("restore --abandon")),
    ),
    ObstacleKind.CLOSED: ("this site does not serve", Advice("see its role: ", STATUS)),
    ObstacleKind.DESTINATION: (
        "the destination fails",
        Advice("repair the destination or make room there. If BACKUP_TO or its login is wrong, correct it, and: ", UP),
    ),
    ObstacleKind.BROKERS: ("the brokers cannot be read", _READ_LOG),
}
_OTHER_OBSTACLE = ("the backup service fails", _READ_LOG)
_GAP_REMEDIES: dict[str, str] = {
    GapKind.SERIES: "upgrade RabbitMQ or, if that is too new, update rmqcluster: see docs/versions.md",
    GapKind.TOO_LARGE: _MORE_ROOM,
    GapKind.UNREADABLE: Advice("see what is wrong with those queues: ", Command("queues")),
    GapKind.CONVERSION: Advice("wait for the conversion, or finish it if it was interrupted: ", CONVERT),
    GapKind.TASKS: Advice("repair the task database, as this advises: ", STATUS),
    GapKind.DIRECTORY: Advice("give the backup service the cluster's directory: ", UP),
}


@dataclass(frozen=True, slots=True)
class _Reading:
    """The lease holder's facts, with the current time and the time at which it has read them."""

    facts: BackupFacts
    now: float
    read_at: float

    @property
    def last_at(self) -> float | None:
        """The time of the newest point. The record overstates it if that was written late, or by another clock."""
        last = self.facts.points and self.facts.points.last
        return min(last.at, self.now - self.facts.last_known_seconds) if last else None

    def age(self, at: float | None) -> float | None:
        return None if at is None else round(max(0.0, self.now - at), 1)

    def is_late(self, record: PointsRecord, at: float | None) -> bool:
        """Tell whether the point after the one of this time is overdue."""
        return self.read_at - (record.since if at is None else at) > record.every_seconds + LATE_SECONDS

    def is_uncopied(self, record: PointsRecord) -> bool:
        """Tell whether the copy of a local point is overdue."""
        return record.uncopied_since is not None and self.read_at - record.uncopied_since > LATE_SECONDS


def _reading(picture: Picture) -> _Reading | None:
    store, holder = picture.sources.store, picture.coordinator
    if store is None or holder is None or holder.backups is None or holder.node not in store.written:
        return None
    now = store.written[holder.node]
    facts, read_at = holder.backups, now - (holder.inspected_seconds or 0)
    earliest = 0 if facts.renewed_within_seconds is None else read_at - facts.renewed_within_seconds
    points = facts.points and facts.points.renewed_between(earliest, now - facts.unchanged_seconds)
    return _Reading(replace(facts, points=points), now, read_at)


def gap_words(gap: Gap) -> str:
    """Name what a point lacks, as the object of "it lacks"."""
    messages = quantity(gap.messages, "message")
    if gap.uncounted:
        messages = f"at least {messages}" if gap.messages else "an unknown number of messages"
    subjects: dict[str, str] = {
        GapKind.CLASSIC: f"{messages} of {quantity(gap.queues, 'classic queue')}",
        GapKind.SERIES: "all messages",
        GapKind.TOO_LARGE: f"the messages of {quantity(gap.queues, 'queue')} too large for the local volume",
        GapKind.UNREADABLE: f"the messages of {quantity(gap.queues, 'unreadable queue')}",
        GapKind.CONVERSION: "the queues that are being converted",
        GapKind.DEFINITIONS: "some definitions",
        GapKind.TASKS: "the task database",
        GapKind.TASKS_OFF: "the task database, which is switched off or not configured",
        GapKind.OTHER_TABLES: "the task database's other tables",
        GapKind.SETUP: "the hosts' settings and certificates",
        GapKind.DIRECTORY: "the cluster's directory",
    }
    return subjects.get(gap.kind, gap.kind) + (f" ({gap.detail})" if gap.detail else "")


def obstacle_words(obstacle: Obstacle) -> str:
    """Say why no point is made."""
    cause, _ = _OBSTACLES.get(obstacle.kind, _OTHER_OBSTACLE)
    return cause + (f" ({obstacle.detail})" if obstacle.detail else "")


def described(picture: Picture) -> BackupStatus | None:
    """Return what is known about backups and restore points, or None if the lease holder does not say."""
    reading = _reading(picture)
    if reading is None:
        return None
    facts = reading.facts
    record = facts.points
    point = None
    if record and (last := record.last) and (at := reading.last_at) is not None:
        gaps = tuple(PointGap(gap.kind, gap.queues, gap.messages, gap_words(gap)) for gap in last.gaps)
        also_on = record.copy.host if record.copy and record.is_last_copied else None
        point = PointStatus(last.number, at, reading.age(at) or 0.0, last.place, last.is_local, gaps, also_on)
    reach_seconds, replay_words = _replay_log(picture)
    return BackupStatus(
        _summary(reading, point) + ("" if picture.closed_phase else _site_words(reading)) + replay_words,
        age_seconds=reading.age(facts.newest_at),
        messages_age_seconds=reading.age(facts.newest_messages_at),
        every_seconds=record.every_seconds if record else None,
        last_point=point,
        complete_point_age_seconds=reading.age(record.complete_at) if record else None,
        obstacle=record.obstacle.kind if record and record.obstacle else None,
        oldest_point_age_seconds=reading.age(record.oldest_at) if record else None,
        replay_reach_seconds=reach_seconds,
        standby_behind_seconds=_standby_behind_seconds(reading),
    )


def _standby_behind_seconds(reading: _Reading) -> float | None:
    standby = reading.facts.points and reading.facts.points.standby
    return round(max(0.0, reading.read_at - standby.at), 1) if standby and standby.at else None


def _site_words(reading: _Reading) -> str:
    """Return the clauses on a serving site's standby, and on a destination that cannot say which site serves."""
    record, words = reading.facts.points, ""
    if record and record.last and (seconds := _standby_behind_seconds(reading)) is not None:
        words += f"; the standby is {duration(seconds)} behind"
    if record and record.last and not record.last.is_local:
        is_failing = record.obstacle is not None and record.obstacle.kind == ObstacleKind.DESTINATION
        if is_failing or reading.read_at - record.renewed_at > SILENT_SECONDS:
            words += "; this site cannot tell whether another has taken over"
    return words


def _replay_log(picture: Picture) -> tuple[int | None, str]:
    """Return how far back a majority of the replay logs reach, and the clauses that say so and name any that fails.

    A confirmed message was written by a majority, so at least one of those has it.
    """
    announcements = picture.sources.store.announcements if picture.sources.store else {}
    states = {node: said.replay_log for node, said in sorted(announcements.items()) if said.replay_log}
    if not states:
        return None, ""
    reaches = [state.reach_seconds or 0 for state in states.values()] + [0] * (picture.total - len(states))
    reach_seconds = sorted(reaches)[(len(reaches) - 1) // 2]
    troubles = "".join(f", but not on {node} ({state.trouble})" for node, state in states.items() if state.trouble)
    return reach_seconds, f"; the replay log reaches back {duration(reach_seconds)}{troubles}"


def _summary(reading: _Reading, point: PointStatus | None) -> str:
    """Return the one line on the newest restore point or, without a backup service, on the newest backup."""
    facts = reading.facts
    if point is not None and facts.points is not None:
        place = f"in {point.place}"
        if point.is_local:
            place = f"{_hosts(reading, facts.points, point)}, so a lost site is not covered"
        reach_seconds = reading.age(facts.points.oldest_at)
        reach = "" if reach_seconds is None else f"; points reach back {duration(reach_seconds)}"
        lacking = f"; it lacks {', and '.join(gap.text for gap in point.gaps)}" if point.gaps else ""
        sole_host = facts.points.copy and facts.points.copy.sole_host
        sole = f"; host {sole_host} has earlier ones that are not copied" if sole_host else ""
        return f"last restore point {duration(point.age_seconds)} ago, {place}{lacking}{reach}{sole}"
    if facts.points is not None:
        if facts.points.obstacle and facts.points.obstacle.kind == ObstacleKind.CLOSED:
            return "this site makes no restore points while it does not serve"
        cause = f": {_cause(reading, facts.points)[0]}" if facts.points.obstacle else ""
        return f"no restore point yet{cause}"
    if facts.at is None:
        return "no backup exists: see docs/backup.md"
    line = f"last backup {duration(reading.now - facts.at)} ago"
    if facts.messages_at is None:
        return f"{line}; no backup has all messages"
    return line + (f"; it lacks {gap_words(facts.gap)}" if facts.gap else "")


def _hosts(reading: _Reading, record: PointsRecord, point: PointStatus) -> str:
    """Say on which hosts the newest local points are."""
    if point.also_on:
        return f"on hosts {point.place} and {point.also_on}"
    # A host that has stopped copying may be gone.
    if record.copy and record.copy.number and not reading.is_uncopied(record):
        earlier = duration(reading.age(record.copy.at) or 0)
        return f"on host {point.place} ({record.copy.host} has that of {earlier} ago)"
    return f"only on host {point.place}"


def notes(picture: Picture, is_healthy: bool) -> Iterator[Note]:
    """Report the newest backup or point and, while nothing else is wrong, that notifications have no receiver."""
    if backups := described(picture):
        yield Note(backups.text, harmless=True)
    if is_healthy and picture.coordinator is not None and picture.coordinator.notifies is False:
        yield Note("notifications have no receiver: set RMQCLUSTER_NOTIFY_URL", harmless=True)


def risks(picture: Picture) -> Iterator[tuple[RiskKind, Risk | None]]:
    """Yield each kind of risk to backups that can be judged now, with None if all is well."""
    reading = _reading(picture)
    if reading is None:
        return
    if picture.closed_phase not in ("", ASKING):
        yield from dict.fromkeys((RiskKind.BACKUP, *POINT_RISKS)).items()
        yield RiskKind.STANDBY, _of_standby(reading) if picture.closed_phase == SiteRole.STANDBY else None
        return
    yield RiskKind.STANDBY, sites.risk_seen_by_serving_site(reading.facts.points)
    if reading.facts.newest_at is not None:
        yield RiskKind.BACKUP, _overdue(reading, reading.facts.newest_at)
    yield RiskKind.BACKUP_FAILURE, _failed(reading.facts)
    record = reading.facts.points
    if record is None:
        yield from dict.fromkeys(POINT_RISKS).items()
        return
    stopped = _stopped(reading, record)
    yield RiskKind.POINTS, stopped
    if stopped is None:  # What an old point lacks says nothing about today.
        yield RiskKind.POINT_GAPS, _lost(record) or _incomplete(reading, record)
        yield RiskKind.POINT_EXPIRY, _unexpired(record)
        is_spread = _has_several_hosts(picture)  # With all members on one host, no second is expected to copy points.
        yield RiskKind.POINT_COPIES, (_uncopied(reading, record) or _left_behind(record)) if is_spread else None
    yield RiskKind.POINT_ROOM, _cramped(record)


def _of_standby(reading: _Reading) -> Risk | None:
    record = reading.facts.points
    # The service sets `since` at each step that succeeds.
    is_stuck = record is not None and reading.read_at - record.since > sites.LATE_SECONDS
    return sites.risk_seen_by_standby(record, _cause(reading, record) if record and is_stuck else None)


def _overdue(reading: _Reading, newest_at: float) -> Risk | None:
    """Judge the age of the newest messages or, if no backup has any, that of the newest backup."""
    facts = reading.facts
    at = newest_at if facts.newest_messages_at is None else facts.newest_messages_at
    late_seconds = reading.now - at - facts.overdue_hours * 3600
    if late_seconds <= 0 or not facts.overdue_hours:
        return None
    advice = Advice(
        "unless backups are meant to be rarer (RMQCLUSTER_BACKUP_OVERDUE_HOURS), see why they fail: ",
        Command("backup FILE"),
    )
    subject = "the last backup" if at == newest_at else "the last backup with all messages"
    return Risk(f"{subject} is {duration(reading.now - at)} old", advice, _reminder_days(late_seconds))


def _failed(facts: BackupFacts) -> Risk | None:
    advice = Advice("remove the cause, and repeat it: ", Command("backup FILE"))
    return Risk(f"the last backup has failed: {facts.failure}", advice, 1) if facts.failure else None


def _stopped(reading: _Reading, record: PointsRecord) -> Risk | None:
    last_at = reading.last_at
    if not reading.is_late(record, last_at) and reading.read_at - record.renewed_at <= LATE_SECONDS:
        return None
    seconds = reading.now - (record.since if last_at is None else last_at)
    cause, remedy = _cause(reading, record)
    return Risk(f"no restore point for {duration(seconds)}: {cause}", remedy, _reminder_days(seconds))


def _cause(reading: _Reading, record: PointsRecord) -> tuple[str, str]:
    """Return why no point arrives, and the remedy."""
    if reading.read_at - record.renewed_at > SILENT_SECONDS:
        silence = duration(reading.now - record.renewed_at)
        remedy = steps(_READ_LOG, Advice("start the backup service: ", UP))
        return f"the backup service, last on host {record.host}, has been silent for {silence}", remedy
    if record.obstacle is None:
        remedy = Advice("wait for a large backlog to be saved, or use a faster destination. See: ", _LOG)
        return "the next one is still being made", remedy
    return obstacle_words(record.obstacle), _OBSTACLES.get(record.obstacle.kind, _OTHER_OBSTACLE)[1]


def _incomplete(reading: _Reading, record: PointsRecord) -> Risk | None:
    gaps = [gap for gap in record.last.gaps if not gap.is_lasting] if record.last else []
    if not gaps or not reading.is_late(record, record.complete_at):
        return None
    seconds = reading.now - (record.since if record.complete_at is None else record.complete_at)
    text = f"restore points have lacked {', and '.join(map(gap_words, gaps))} for {duration(seconds)}"
    return Risk(text, _GAP_REMEDIES.get(gaps[0].kind, _READ_LOG), _reminder_days(seconds))


def _lost(record: PointsRecord) -> Risk | None:
    if not record.lost_points:
        return None
    advice = Advice("find out what changes the destination. To see what is left: ", Command("backup list"))
    return Risk(
        f"{quantity(record.lost_points, 'restore point')} had vanished or been damaged within the last day", advice, 1
    )


def _has_several_hosts(picture: Picture) -> bool:
    announced = picture.sources.store.announcements.values() if picture.sources.store else ()
    return are_on_several_hosts(said.host for said in announced)


def _uncopied(reading: _Reading, record: PointsRecord) -> Risk | None:
    """Judge the newest local points, if no second host has copied them."""
    since = record.uncopied_since
    if since is None or not reading.is_uncopied(record):
        return None
    advice = Advice(
        "let the backup service run on a second host that has room, and that reaches this one's port 15689 "
        "(docs/backup.md), or set BACKUP_TO. To see why none copies them: ",
        _LOG,
    )
    seconds = reading.now - since
    text = f"the restore points of the last {duration(seconds)} are only on host {record.host}, and would go with it"
    return Risk(text, advice, _reminder_days(seconds))


def _left_behind(record: PointsRecord) -> Risk | None:
    """Judge earlier local points that the working host lacks, or that it has set aside and no other has copied."""
    if not (record.copy and record.copy.sole_host):
        return None
    advice = Advice(
        "if this lasts, give the other hosts room and let them reach its port 15689, or keep it until those points "
        "have expired, within two weeks. To see which have no copy: ",
        Command("backup list"),
    )
    text = f"host {record.copy.sole_host} has earlier restore points that are not copied, and may go with it"
    return Risk(text, advice, WEEK_DAYS)


def _cramped(record: PointsRecord) -> Risk | None:
    if record.is_cramped:
        volume = "the local volume"
    elif record.copy and record.copy.cramped_host:
        volume = f"the local volume of host {record.copy.cramped_host}"
    else:
        return None
    return Risk(f"restore points are removed before their time, because {volume} is full", _MORE_ROOM, WEEK_DAYS)


def _unexpired(record: PointsRecord) -> Risk | None:
    if not record.expiry_failure:
        return None
    advice = Advice("remove that cause before the destination is full. See: ", _LOG)
    return Risk(f"old restore points cannot be removed: {record.expiry_failure}", advice, WEEK_DAYS)


def _reminder_days(seconds: float) -> int:
    """Return how often to remind of a risk that has lasted so long: daily in the first week, and then weekly."""
    return 1 if seconds < WEEK_DAYS * DAY_SECONDS else WEEK_DAYS
