"""Keeps the notifications that one member has yet to send, and decides when it is this member's turn.

Every member queues all news, and the members form a line. The first in line sends at once, and writes a *receipt* into
the history, which makes the others drop their copies. If no receipt appears, the next member sends. So nobody has to
know why the first was silent: it may be dead, cut off from the receiver, or of a release without notifications.

A *topic* is what a notification is about: the verdict, one warning, one repair, one report of a slow disk, or one kind
of *risk*, such as an expiring certificate. The code is pure. Times are in monotonic seconds, except for those named
`unix_seconds`.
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

DELIVERED = "notified"  # a kind of event in the history, and also the code that marks an event as a receipt
UNDELIVERED = "undelivered"  # the kind of event for a failed delivery
VERDICT = "verdict"  # the topic of the cluster's overall state
BEGAN = "began"
ENDED = "ended"
# How long to wait for each member ahead in line. It is longer than noticing the news and delivering it takes.
TURN_SECONDS = 30.0
# The same without Redis. No receipt can arrive then, so every member's turn sends a duplicate.
BLIND_TURN_SECONDS = 180.0
HANDOVER_SECONDS = 10.0  # an extra wait after this member's place has changed, as a receipt may be on its way
OVERDUE_SECONDS = 1200.0  # the longest wait for a turn, so that a line that keeps changing cannot silence everybody
RETRY_SECONDS = (5.0, 15.0, 30.0, 60.0, 120.0, 300.0)  # the waits after consecutive failures; the last repeats
KEPT_SECONDS = 3600.0  # an older notice is dropped unsent
NOTICES_MAX = 200
RECEIPTS_MAX = 1000
# The events of the history that are notified, by their code, with the function that writes the message.
_EVENT_MESSAGES = {
    Code.REPAIR.value: messages.repair,
    Code.SLOW_DISK.value: messages.slow_disk,
    Code.QUEUE_DELETED.value: messages.queue_deleted,
    Code.LARGE_LOSS.value: messages.large_loss,
}


@dataclass(frozen=True, slots=True)
class Place:
    """A member's place in the line of senders."""

    ahead: int  # the number of members before this one
    hears_receipts: bool = True  # False while it cannot read Redis, which holds the history


def place_of(o: Observation, last_holder: str | None) -> Place:
    """Return this member's place in the line, which has the last known lease holder first and the rest by name.

    The lease holder comes first because it alone sees the warnings while Redis is unreachable. The line consists of the
    members that announce themselves in Redis or, without Redis, of those that this member's broker sees running.
    """
    if o.store:
        present = set(o.store.announcements)
    elif o.view:
        present = set(o.view.running)
    else:
        present = set()
    line = sorted(present | {o.me}, key=lambda node: (node != last_holder, node))
    return Place(line.index(o.me), o.store is not None)


@dataclass(slots=True)
class Notice:
    """A notification that waits in the outbox."""

    topic: str  # VERDICT, one of RISK_TOPICS, or the id of a warning or a repair
    news: str  # the name of a condition, BEGAN or ENDED
    message: Notification
    noted_at: float
    failures: int = 0


class Outbox:
    """One member's unsent notifications, and what it knows about those that any member has sent.

    The `see_` methods are called regularly with the current state, and queue whatever is new. `due` returns the next
    notice to send, and the caller reports the outcome through `delivered` or `failed`.

    `told` is the condition that the receiver was last sent, and `told_risks` is the saved state of the `Reminders`.
    """

    def __init__(self, started_at: float, told: Condition = Condition.HEALTHY, told_risks: str = "") -> None:
        self.told = told
        self.reminders = Reminders(told_risks)
        self._told_at: deque[float] = deque(maxlen=FLAPPING_CHANGES)  # when the latest changes of verdict were notified
        self._damper = Damper(started_at)
        self._away_at: dict[str, float] = {}  # when each member was last not seen to serve
        self._notices: list[Notice] = []
        self._warnings: dict[str, WorkloadWarning] | None = None  # those of the previous report, by id
        # The topic and news of each receipt. They are kept because a receipt may arrive before this member sees
        # the news.
        self._receipts: deque[tuple[str, str]] = deque(maxlen=RECEIPTS_MAX)
        self._event_ids: set[str] = set()  # the events that `see_history` has handled
        self._repair_ids: set[str] = set()  # the topics that `see_repairs` has handled
        self._place = Place(0)
        self._placed_at = started_at  # when the place last changed
        self._receipt_at = self._retry_at = -math.inf  # the last receipt, and the next retry
        self._quiet_until = -math.inf  # the end of a wait that the receiver has asked for with Retry-After
        self._failures = 0  # consecutive failed deliveries

    def see_place(self, now: float, place: Place) -> None:
        """Record this member's current place in the line."""
        if place != self._place:
            self._place = place
            self._placed_at = now

    def see_history(self, now: float, events: Sequence[Event]) -> None:
        """Read the new receipts in the history, and drop the notices that they show to be delivered."""
        for event in events:
            if event.code == DELIVERED and event.id not in self._event_ids and len(event.values) > 1:
                self._settle(now, ",".join(event.values[1:]), event.values[0], event.at)
                # Each receipt restarts our wait, so that a member that is sending many notices keeps its turn.
                self._receipt_at = now
        self._event_ids = {event.id for event in events}

    def see_verdict(self, now: float, status: Status, unix_seconds: float, origin: Origin) -> None:
        """Queue a notice if the cluster's condition has changed enough to report.

        It goes to the front, and replaces any unsent notice about the verdict. If the condition is back at what the
        receiver was last sent, the unsent notice is only dropped.
        """
        condition = condition_of(status)
        self._away_at |= {member.node: now for member in status.members if not member.serves}
        last_noted = next((Condition[notice.news] for notice in self._notices if notice.topic == VERDICT), self.told)
        if self._damper.is_news(now, condition, last_noted, self._told_at, is_changing=status.change is not None):
            self._drop(VERDICT)
            if condition is not self.told:
                lately_away = {node for node, at in self._away_at.items() if now - at <= WINDOW_SECONDS}
                returned = [member.node for member in status.members if member.serves and member.node in lately_away]
                message = messages.verdict(status, unix_seconds, origin, returned)
                self._notices.insert(0, Notice(VERDICT, condition.name, message, now))

    def see_warnings(self, now: float, report: WorkloadReport | None, origin: Origin) -> None:
        """Queue a notice for each warning that has begun or ended since the previous report, unless it has a
        receipt.

        The warnings in the very first report are left to the members that saw them begin, because their receipts may
        have dropped out of the history long ago.
        """
        if report is None:
            return
        current = {warning.id: warning for warning in report.warnings}
        previous = current if self._warnings is None else self._warnings
        self._warnings = current
        for topic, warning in (current | previous).items():
            if topic not in previous and (topic, BEGAN) not in self._receipts:
                self._notices.append(Notice(topic, BEGAN, messages.warning_began(warning, origin), now))
            elif topic not in current and (topic, ENDED) not in self._receipts:
                self._notices.append(Notice(topic, ENDED, messages.warning_ended(warning, origin), now))

    def see_repairs(self, now: float, events: Sequence[Event], unix_seconds: float, origin: Origin) -> None:
        """Queue a notice for each recent repair, slow disk, deleted queue or large loss that has no receipt.

        Call `see_history` first.
        """
        event_by_topic = {event.operation: event for event in events if event.code in _EVENT_MESSAGES}
        for topic, last_event in event_by_topic.items():
            is_known = topic in self._repair_ids or (topic, ENDED) in self._receipts
            if not is_known and unix_seconds - last_event.at < KEPT_SECONDS:
                self._notices.append(Notice(topic, ENDED, _EVENT_MESSAGES[last_event.code](last_event, origin), now))
        self._repair_ids = set(event_by_topic)

    def see_risks(self, now: float, status: Status, unix_seconds: float, origin: Origin) -> None:
        """Queue a notice for each risk that is due a warning, reminder or all-clear, and drop those no longer due.

        A kind of risk that is missing from the status cannot be judged now, and is skipped. Call `see_history` first.
        """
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
        """Drop the notices that are too old or exceed `NOTICES_MAX`, and return how many were dropped.

        A verdict or a risk that still holds will be queued again.
        """
        count = len(self._notices)
        self._notices = [notice for notice in self._notices if now - notice.noted_at < KEPT_SECONDS][:NOTICES_MAX]
        return count - len(self._notices)

    def due(self, now: float) -> Notice | None:
        """Return the notice to send now, or None if none is due.

        The notices of one topic go out in order. Between topics, the notice with the fewest failures goes first, so a
        message that the receiver keeps refusing holds up only the later ones of its own topic.
        """
        if now < self._quiet_until:
            return None
        first_by_topic: dict[str, Notice] = {}
        for notice in self._notices:
            first_by_topic.setdefault(notice.topic, notice)
        ready = (notice for notice in first_by_topic.values() if now >= self._due_at(notice))
        return min(ready, key=lambda notice: notice.failures, default=None)

    def delivered(self, now: float, notice: Notice, unix_seconds: float = 0.0) -> Event:
        """Record that this member has delivered a notice, and return the receipt to write into the history."""
        self._settle(now, notice.topic, notice.news, unix_seconds)
        self._failures = 0
        self._retry_at = now
        node = notice.message.origin.node
        text = f"sent the notification: {notice.message.summary}"
        return Event(node, DELIVERED, text, code=DELIVERED, values=(notice.news, notice.topic))

    def failed(self, now: float, notice: Notice, wait_seconds: float = 0.0) -> None:
        """Record a failed delivery, and schedule its retry. `wait_seconds` is the receiver's Retry-After."""
        self._quiet_until = now + wait_seconds
        self._retry_at = now + RETRY_SECONDS[min(self._failures, len(RETRY_SECONDS) - 1)]
        self._failures += 1
        notice.failures += 1

    def _due_at(self, notice: Notice) -> float:
        """Return when this member may send the notice.

        That is after the turns of those ahead in line, for which it waits at most OVERDUE_SECONDS. A notice that has
        failed also waits for the next retry.
        """
        wait = self._place.ahead * (TURN_SECONDS if self._place.hears_receipts else BLIND_TURN_SECONDS)
        turn_at = max(notice.noted_at, self._receipt_at, self._placed_at + HANDOVER_SECONDS) + wait
        turn_at = min(turn_at, notice.noted_at + OVERDUE_SECONDS)
        return max(turn_at, self._retry_at) if notice.failures else turn_at

    def _settle(self, now: float, topic: str, news: str, unix_seconds: float) -> None:
        """Record that some member has sent this news about a topic, and drop the notices that it makes unnecessary."""
        if topic in RISK_TOPICS:
            self.reminders.note_told(topic, unix_seconds, is_open=news == BEGAN)
            self._drop(topic)
        elif topic != VERDICT:
            self._receipts.append((topic, news))
            self._drop(topic, keep=ENDED if news == BEGAN else "")
        elif (condition := Condition.__members__.get(news)) and condition is not self.told:
            self.told = condition
            # The first reading of the history may hold the changes of several days. Count them as one, or they
            # would look like flapping.
            if now not in self._told_at:
                self._told_at.append(now)
            self._drop(VERDICT)

    def _drop(self, topic: str, keep: str = "") -> None:
        """Remove the notices about a topic, except those whose news is `keep`."""
        self._notices = [notice for notice in self._notices if notice.topic != topic or notice.news == keep]
