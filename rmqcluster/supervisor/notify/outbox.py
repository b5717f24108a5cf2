"""What one member has to send, and when it is its turn. Pure; times are monotonic seconds.

Every member notes all news, and the members stand in a line. The first sends at once, and writes a receipt into the
history, on which the others drop theirs. Without a receipt the next one sends. So nobody has to know why the first
was silent: it may be dead, cut off from the receiver, or of a release without notifications.
"""

import math
from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass

from rmqcluster.cluster.core.model import Observation
from rmqcluster.cluster.core.records import Event
from rmqcluster.cluster.core.remarks import Code
from rmqcluster.cluster.core.workload.report import WorkloadReport, WorkloadWarning
from rmqcluster.cluster.status.model import Status
from rmqcluster.supervisor.notify import messages
from rmqcluster.supervisor.notify.conditions import FLAPPING_CHANGES, WINDOW_SECONDS, Condition, Damper, condition_of
from rmqcluster.supervisor.notify.messages import Notification, Origin
from rmqcluster.supervisor.notify.reminders import RISK_TOPICS, Reminders

DELIVERED, UNDELIVERED = "notified", "undelivered"  # kinds of events; the first is also the code of a receipt
VERDICT, BEGAN, ENDED = "verdict", "began", "ended"
TURN_SECONDS = 30.0  # more than a delivery and a look take
BLIND_TURN_SECONDS = 180.0  # without Redis no receipt comes, so each turn is a duplicate
HANDOVER_SECONDS = 10.0  # after the line has changed, a receipt may be on its way
OVERDUE_SECONDS = 1200.0  # a line that never comes to rest must not silence all
RETRY_SECONDS = (5.0, 15.0, 30.0, 60.0, 120.0, 300.0)
KEPT_SECONDS, NOTICES_MAX, RECEIPTS_MAX = 3600.0, 200, 1000
_EVENT_MESSAGES = {Code.REPAIR.value: messages.repair, Code.SLOW_DISK.value: messages.slow_disk}


@dataclass(frozen=True, slots=True)
class Place:
    ahead: int  # members before this one
    hears_receipts: bool = True


def place_of(o: Observation, last_holder: str | None) -> Place:
    """The last lease holder comes first: while Redis is away, it alone sees warnings."""
    present = set(o.store.announcements if o.store else o.view.running if o.view else ())
    line = sorted(present | {o.me}, key=lambda node: (node != last_holder, node))
    return Place(line.index(o.me), o.store is not None)


@dataclass(slots=True)
class Notice:
    topic: str  # VERDICT, one of RISK_TOPICS, or the id of a warning or a repair
    news: str  # the name of a condition, BEGAN or ENDED
    message: Notification
    noted_at: float
    failures: int = 0


class Outbox:
    """`told` is the condition that the receiver got last."""

    def __init__(self, started_at: float, told: Condition = Condition.HEALTHY, told_risks: str = "") -> None:
        self.told = told
        self.reminders = Reminders(told_risks)
        self._told_at: deque[float] = deque(maxlen=FLAPPING_CHANGES)
        self._damper = Damper(started_at)
        self._away_at: dict[str, float] = {}  # when each member was last not seen to serve
        self._notices: list[Notice] = []
        self._warnings: dict[str, WorkloadWarning] | None = None
        self._receipts: deque[tuple[str, str]] = deque(maxlen=RECEIPTS_MAX)  # one may come before its report
        self._event_ids: set[str] = set()
        self._repair_ids: set[str] = set()
        self._place, self._placed_at = Place(0), started_at
        self._receipt_at = self._retry_at = -math.inf
        self._quiet_until = -math.inf  # as the receiver has asked
        self._failures = 0  # in a row

    def see_place(self, now: float, place: Place) -> None:
        if place != self._place:
            self._place, self._placed_at = place, now

    def see_history(self, now: float, events: Sequence[Event]) -> None:
        for event in events:
            if event.code == DELIVERED and event.id not in self._event_ids and len(event.values) > 1:
                self._settle(now, ",".join(event.values[1:]), event.values[0], event.at)
                self._receipt_at = now  # whoever works off a long queue keeps its turn
        self._event_ids = {event.id for event in events}

    def see_verdict(self, now: float, status: Status, unix_seconds: float, origin: Origin) -> None:
        seen = condition_of(status)
        self._away_at |= {member.node: now for member in status.members if not member.serves}
        known = next((Condition[notice.news] for notice in self._notices if notice.topic == VERDICT), self.told)
        if self._damper.is_news(now, seen, known, self._told_at, is_changing=status.change is not None):
            self._drop(VERDICT)
            if seen is not self.told:
                lately_away = {node for node, at in self._away_at.items() if now - at <= WINDOW_SECONDS}
                returned = [member.node for member in status.members if member.serves and member.node in lately_away]
                message = messages.verdict(status, unix_seconds, origin, returned)
                self._notices.insert(0, Notice(VERDICT, seen.name, message, now))

    def see_warnings(self, now: float, report: WorkloadReport | None, origin: Origin) -> None:
        """Those of the first report are left to the members that saw them begin: their receipts may be long gone."""
        if report is None:
            return
        present = {warning.id: warning for warning in report.warnings}
        before, self._warnings = present if self._warnings is None else self._warnings, present
        for topic, warning in (present | before).items():
            if topic not in before and (topic, BEGAN) not in self._receipts:
                self._notices.append(Notice(topic, BEGAN, messages.warning_began(warning, origin), now))
            elif topic not in present and (topic, ENDED) not in self._receipts:
                self._notices.append(Notice(topic, ENDED, messages.warning_ended(warning, origin), now))

    def see_repairs(self, now: float, events: Sequence[Event], unix_seconds: float, origin: Origin) -> None:
        """Note each recent repair or slow disk that has no receipt. Call `see_history` first."""
        ends = {event.operation: event for event in events if event.code in _EVENT_MESSAGES}
        for topic, end in ends.items():
            is_known = topic in self._repair_ids or (topic, ENDED) in self._receipts
            if not is_known and unix_seconds - end.at < KEPT_SECONDS:
                self._notices.append(Notice(topic, ENDED, _EVENT_MESSAGES[end.code](end, origin), now))
        self._repair_ids = set(ends)

    def see_risks(self, now: float, status: Status, unix_seconds: float, origin: Origin) -> None:
        """Call `see_history` first."""
        for topic, kind in RISK_TOPICS.items():
            if kind not in status.risks:
                continue
            risk = status.risks[kind]
            if not self.reminders.is_news(now, unix_seconds, topic, risk):
                self._drop(topic)
            elif all(notice.topic != topic for notice in self._notices):
                message = messages.risk_news(kind, risk, origin)
                self._notices.append(Notice(topic, BEGAN if risk else ENDED, message, now))

    def give_up(self, now: float) -> int:
        """Drop what is too old or too much; returns how many. A verdict or a risk that still holds is noted again."""
        count = len(self._notices)
        self._notices = [notice for notice in self._notices if now - notice.noted_at < KEPT_SECONDS][:NOTICES_MAX]
        return count - len(self._notices)

    def due(self, now: float) -> Notice | None:
        """What to send now. A message that the receiver refuses holds up only the end of its own warning."""
        if now < self._quiet_until:
            return None
        first_by_topic: dict[str, Notice] = {}
        for notice in self._notices:
            first_by_topic.setdefault(notice.topic, notice)
        ready = (notice for notice in first_by_topic.values() if now >= self._due_at(notice))
        return min(ready, key=lambda notice: notice.failures, default=None)

    def delivered(self, now: float, notice: Notice, unix_seconds: float = 0.0) -> Event:
        """Returns the receipt for the other members."""
        self._settle(now, notice.topic, notice.news, unix_seconds)
        self._failures, self._retry_at = 0, now
        node, text = notice.message.origin.node, f"sent the notification: {notice.message.summary}"
        return Event(node, DELIVERED, text, code=DELIVERED, values=(notice.news, notice.topic))

    def failed(self, now: float, notice: Notice, wait_seconds: float = 0.0) -> None:
        self._quiet_until = now + wait_seconds
        self._retry_at = now + RETRY_SECONDS[min(self._failures, len(RETRY_SECONDS) - 1)]
        self._failures += 1
        notice.failures += 1

    def _due_at(self, notice: Notice) -> float:
        wait = self._place.ahead * (TURN_SECONDS if self._place.hears_receipts else BLIND_TURN_SECONDS)
        turn_at = max(notice.noted_at, self._receipt_at, self._placed_at + HANDOVER_SECONDS) + wait
        turn_at = min(turn_at, notice.noted_at + OVERDUE_SECONDS)
        return max(turn_at, self._retry_at) if notice.failures else turn_at

    def _settle(self, now: float, topic: str, news: str, unix_seconds: float) -> None:
        if topic in RISK_TOPICS:
            self.reminders.note_told(topic, unix_seconds, is_open=news == BEGAN)
            self._drop(topic)
        elif topic != VERDICT:
            self._receipts.append((topic, news))
            self._drop(topic, keep=ENDED if news == BEGAN else "")
        elif (condition := Condition.__members__.get(news)) and condition is not self.told:
            self.told = condition
            if now not in self._told_at:  # the first reading of the history has the changes of days
                self._told_at.append(now)
            self._drop(VERDICT)

    def _drop(self, topic: str, keep: str = "") -> None:
        self._notices = [notice for notice in self._notices if notice.topic != topic or notice.news == keep]
