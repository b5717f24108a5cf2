"""The service's loop: stand by, or make a point at each interval or request, and note the outcome. No error ends it."""

import logging
import math
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from rmqcluster.backups.deciding.rules import detail
from rmqcluster.backups.deciding.turn import InstanceTurn, TurnLost
from rmqcluster.backups.service.access import BrokerAccess
from rmqcluster.backups.service.copies import VolumeCopies
from rmqcluster.backups.service.maker import Made, Obstructed, PointMaker
from rmqcluster.backups.service.settings import BackupServiceSettings
from rmqcluster.backups.sites.keeper import SiteStep
from rmqcluster.backups.storing.points.bound import PointTooLarge
from rmqcluster.backups.storing.points.objects import Damaged, ForeignRepository, NewerPointFormat
from rmqcluster.backups.storing.points.upload import PointOvertaken
from rmqcluster.base.amounts import quantity, size_in_words
from rmqcluster.cluster.core.points import RENEW_SECONDS, GapKind, LastPoint, Obstacle, ObstacleKind, PointAnswer
from rmqcluster.cluster.core.sites import SiteReading, SiteRole, SiteState, StandbyNews
from rmqcluster.cluster.status.backups import gap_words, obstacle_words
from rmqcluster.destinations.storage import StorageFailed
from rmqcluster.errors import RmqclusterError

POLL_SECONDS = 10.0  # between a standby's looks at the record
RETRY_SECONDS = 10.0  # after a failure that has cost little
STARTING_SECONDS = 3.0  # between two looks at brokers that may wait for the destination's word after their start
YIELD_SECONDS = 180.0  # After failing at the destination for so long, an instance lets another host try.
REST_SECONDS = 1.0  # at least, after each point; the operator names a point by its second
LOST_WARNING_SECONDS = 24 * 3600
EXPIRY_ATTEMPTS = 3  # Once so many have failed in a row, the record says so.
_OF_THE_DESTINATION = (StorageFailed, Damaged, NewerPointFormat, PointOvertaken, PointTooLarge)
_LACKING_MESSAGES = (GapKind.SERIES, GapKind.TOO_LARGE, GapKind.UNREADABLE)

log = logging.getLogger("backup")


class BackupService:
    """One instance. Call `step`, `rest` for the seconds that it returns, and so on. Call `close` in the end."""

    def __init__(
        self,
        settings: BackupServiceSettings,
        access: BrokerAccess,
        turn: InstanceTurn,
        new_maker: Callable[[], PointMaker],
        monotonic: Callable[[], float] = time.monotonic,
        copies: VolumeCopies | None = None,
    ) -> None:
        self._copies = copies  # None unless the points are local
        self._settings = settings
        self._access = access
        self._turn = turn
        self._new_maker = new_maker
        self._monotonic = monotonic
        self._maker: PointMaker | None = None
        self._due_at = self._rested_at = 0.0
        self._seen_token = ""
        self._failing_since: float | None = None
        self._failed_expiries = 0
        self._last_said: dict[str, str] = {}  # by topic, so that a lasting state is logged once

    def step(self) -> float:
        """Do what is due, and return the seconds until something is due again."""
        try:
            if self._turn.record is None and not self._takes_over():
                return POLL_SECONDS
            token = self._seen_token = self._access.point_request()
            is_requested = token not in ("", self._answered())
            if is_requested:
                self._due_at = min(self._due_at, self._rested_at)
            site = self._access.site_reading()
            if self._monotonic() >= self._due_at or (site and site.is_asking):
                with self._renewing():
                    self._attempt(token if is_requested else "", site)
            if self._copies and (sole_hosts := self._copies.sole_hosts()):
                with self._renewing():
                    self._copies.copy_aside(sole_hosts)
            self._turn.note_copies(*self._copies.news() if self._copies else (False, None))
            self._turn.renew(self._access.swap)
        except TurnLost as error:
            self._say("role", f"standing by: {error}")
            self.close()
            return POLL_SECONDS
        except RmqclusterError as error:
            self._say("brokers", f"the brokers cannot be reached: {error}")
            self._turn.note_blindness()
            self._access.disconnect()
            return RETRY_SECONDS if self._settings.is_local else STARTING_SECONDS
        self._last_said.pop("brokers", None)
        return max(0.0, min(self._due_at - self._monotonic(), RENEW_SECONDS))

    def rest(self, seconds: float) -> None:
        """Wait so long, or until a point is requested."""
        until = self._monotonic() + seconds
        if self._turn.record is not None and "brokers" not in self._last_said:
            try:
                if self._access.point_request(self._seen_token, seconds) != self._seen_token:
                    return
            except RmqclusterError:  # The next step reports it, if it lasts.
                self._access.disconnect()
        threading.Event().wait(until - self._monotonic())

    def close(self) -> None:
        """End the Erlang VM and the connection to the destination, and forget what was read."""
        self._access.disconnect()
        maker, self._maker = self._maker, None
        if maker is not None:
            maker.close()

    def _takes_over(self) -> bool:
        text, record = self._access.read_record()
        if not self._turn.is_free(text, record):
            self._say("role", f"standing by: the instance on {record and record.host} works")
            if self._copies and record:
                self._copies.follow(record)
            return False
        if self._copies:
            self._copies.catch_up(record)
        self._turn.take(text, record, self._access.swap)
        self._say("role", f"making a point every {self._settings.every_seconds:g} s, in {self._settings.destination}")
        self._due_at = self._monotonic()
        self._failing_since = None
        return True

    def _answered(self) -> str:
        answer = self._turn.own_record().answer
        return answer.token if answer else ""

    def _attempt(self, token: str, site: SiteReading | None) -> None:
        """Make a point and expire others. Note the outcome in the record, and set the time of the next attempt.

        `token` is that of the request which this answers, or "".
        """
        began = self._monotonic()
        is_closed = site is not None and site.state.role != SiteRole.SERVING
        pause = min(self._turn.own_record().every_seconds, RETRY_SECONDS if is_closed else math.inf)
        failing_since, self._failing_since = self._failing_since, None
        self._turn.note(is_yielding=False, read_messages=0)  # A long attempt that gets ahead must keep its turn.
        try:
            self._maker = self._maker or self._new_maker()
            step = self._maker.keep_site(site, self._turn.own_record()) if site else SiteStep(SiteState())
            pause = self._note_site(step)
            if not step.is_point_due:
                raise Obstructed(Obstacle(ObstacleKind.CLOSED))
            made = self._maker.make(
                lambda: self._turn.renew(self._access.swap),
                self._turn.own_record(),
                lambda messages: self._turn.note(read_messages=messages),
                step.view,
            )
            self._note(made, self._monotonic() - began)
            if trouble := self._maker.after_point(step, made):
                self._say("remainder", f"the replaced site: {trouble}")
                self._turn.note(standby=StandbyNews(trouble=trouble))
            answer = PointAnswer(token, made.summary.number, lacking=made.lacking)
        except TurnLost:
            raise
        except Exception as error:
            obstacle = obstacle_of(error)
            answer = PointAnswer(token, obstacle=obstacle)
            if self._say("obstacle", f"no point was made: {obstacle_words(obstacle)}") and _is_fault(obstacle):
                log.exception("please report this")
            self._turn.note(obstacle=obstacle)
            if obstacle.kind == ObstacleKind.DESTINATION:
                self._failing_since = began if failing_since is None else failing_since
                self._turn.note(is_yielding=began - self._failing_since >= YIELD_SECONDS)
            if not isinstance(error, Obstructed):
                self._access.disconnect()
            # A destination that fills up may cost a whole backlog's upload each time.
            is_costly = obstacle.kind == ObstacleKind.DESTINATION and not isinstance(error, PointTooLarge)
            pause = min(pause, 6 * RETRY_SECONDS if is_costly else RETRY_SECONDS)
        if token:
            self._turn.note(answer=answer)
        self._expire()
        self._rested_at = self._monotonic() + REST_SECONDS
        self._due_at = max(began + pause, self._rested_at)

    def _note_site(self, step: SiteStep) -> float:
        """Note what a site's step has found, and return the seconds until the next."""
        usual_seconds = self._settings.every_seconds
        pause = usual_seconds if step.pause_seconds is None else min(usual_seconds, step.pause_seconds)
        self._turn.note(standby=step.standby)
        if step.state.role == SiteRole.SERVING and step.is_point_due:
            self._turn.note(every_seconds=pause)
        elif not step.is_point_due:  # When it serves again, its points begin anew.
            self._turn.note_new_beginning()
        return pause

    def _note(self, made: Made, seconds: float) -> None:
        summary = made.summary
        at = summary.at.timestamp()
        last = LastPoint(summary.number, at, detail(self._settings.place), self._settings.is_local, summary.gaps)
        self._turn.note(last=last, obstacle=None, used_takeover=made.used_takeover)
        if said := self._turn.record:
            left = max(0, said.lost_warning_seconds - self._settings.every_seconds)
            self._turn.note(lost_warning_seconds=left, lost_points=said.lost_points if left else 0)
        if self._maker and self._maker.alarm_bytes:
            self._turn.note(alarm_bytes=self._maker.alarm_bytes)
        if all(gap.is_lasting for gap in summary.gaps):
            self._turn.note(complete_at=at)
        if not any(gap.kind in _LACKING_MESSAGES for gap in summary.gaps):
            self._turn.note(messages_at=at)
        self._last_said.pop("obstacle", None)
        lacking = "".join(f"; it lacks {gap_words(gap)}" for gap in summary.gaps)
        messages, added = quantity(summary.messages, "message"), size_in_words(summary.uploaded_bytes)
        log.info("point %d has %s, added %s and took %.2f s%s", summary.number, messages, added, seconds, lacking)
        for pin in made.new_pins:
            log.info("point %d is kept for two weeks, as the last %s", pin.number, pin.reason)

    def _expire(self) -> None:
        """Expire points, also after a failed attempt, since that may be what makes room."""
        try:
            expired = self._maker.expire() if self._maker else None
        except RmqclusterError as error:
            self._say("expiry", f"no point could be expired: {error}")
            self._failed_expiries += 1
            if self._failed_expiries >= EXPIRY_ATTEMPTS:
                self._turn.note(expiry_failure=detail(error))
            return
        if expired is not None:
            self._failed_expiries = 0
            is_cramped = expired.is_cramped or bool(self._copies and self._copies.is_cramped)
            self._turn.note(is_cramped=is_cramped, expiry_failure="", oldest_at=expired.oldest_at)
            self._say("expiry", "; ".join(expired.damage))
            if expired.lost and (said := self._turn.record):
                log.info("these points are gone or damaged: %s", ", ".join(map(str, sorted(expired.lost))))
                lost_points = said.lost_points + len(expired.lost)
                self._turn.note(lost_points=lost_points, lost_warning_seconds=LOST_WARNING_SECONDS)

    @contextmanager
    def _renewing(self) -> Iterator[None]:
        """Keep the turn during a block that takes long, as the first point of a large backlog does."""
        ended = threading.Event()

        def renew() -> None:
            while not ended.wait(RENEW_SECONDS):
                try:
                    self._turn.renew(self._access.swap_apart)
                except RmqclusterError as error:
                    self._say("renewal", f"the record could not be renewed: {error}")

        threading.Thread(target=renew, name="renewal", daemon=True).start()
        try:
            yield
        finally:
            ended.set()

    def _say(self, topic: str, text: str) -> bool:
        """Log a text, unless it is empty or was the last of its topic. Tell whether it was logged."""
        is_news = bool(text) and self._last_said.get(topic) != text
        self._last_said[topic] = text
        if is_news:
            log.info("%s", text)
        return is_news


def obstacle_of(error: Exception) -> Obstacle:
    """Return what an error of an attempt means for the operator."""
    if isinstance(error, Obstructed):
        return error.obstacle
    if isinstance(error, ForeignRepository):
        return Obstacle(ObstacleKind.FOREIGN, "they have another key")
    if isinstance(error, _OF_THE_DESTINATION):
        return Obstacle(ObstacleKind.DESTINATION, detail(error))
    if isinstance(error, RmqclusterError):
        return Obstacle(ObstacleKind.BROKERS, detail(error))
    return Obstacle(ObstacleKind.FAULT, type(error).__name__)  # Its text could quote a message or a secret.


def _is_fault(obstacle: Obstacle) -> bool:
    return obstacle.kind == ObstacleKind.FAULT
