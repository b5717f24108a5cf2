"""The threads for notifications. One looks, one sends and one calls the heartbeat URL: none waits for another."""

import math
import socket
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from functools import partial

from rmqcluster.base.atomic import write_file
from rmqcluster.base.config.settings import Secret, Settings
from rmqcluster.base.config.table import HEARTBEAT_URL, NOTIFY_URL
from rmqcluster.broker.node.files import DataVolume
from rmqcluster.cluster.core.hosts import ClusterKind, cluster_kind_of, host_name
from rmqcluster.cluster.core.records import Event, Snapshot
from rmqcluster.supervisor.agent.journal import Journal
from rmqcluster.supervisor.agent.threads import Stepper
from rmqcluster.supervisor.api.document import status_of
from rmqcluster.supervisor.api.operator_shell import shell_of, where_to_type
from rmqcluster.supervisor.notify.conditions import LOOK_SECONDS, Condition, condition_of
from rmqcluster.supervisor.notify.delivery import Courier, requested_wait_seconds
from rmqcluster.supervisor.notify.messages import Origin
from rmqcluster.supervisor.notify.outbox import DELIVERED, UNDELIVERED, Outbox, place_of

HEARTBEAT_SECONDS, HEARTBEAT_RETRY_SECONDS = 60.0, 20.0
PACE_SECONDS = 1.0  # Slack takes one message a second
REMINDER_SECONDS = 3600.0  # a lasting failure must neither flood the history nor drop out of it
TOLD_FILE = "notified-verdict"  # so that the all-clear follows an outage of all members and Redis
RISKS_FILE = "notified-risks"


def origin_of(settings: Settings) -> Origin:
    is_demo = cluster_kind_of((settings.node, settings.host_id)) is ClusterKind.DEMO
    host = host_name(settings.host_id) if settings.host_id and not is_demo else socket.gethostname()
    return Origin(settings.prefix, settings.node, host, shell_of(settings), where_to_type(settings))


class Notifier:
    """`record` queues an event for the history. Each step returns the seconds until it is due again."""

    def __init__(
        self,
        settings: Settings,
        snapshot: Callable[[], Snapshot | None],
        courier: Courier,
        record: Callable[[Event], None],
        journal: Journal,
        monotonic: Callable[[], float] = time.monotonic,
        unix_seconds: Callable[[], float] = time.time,
    ) -> None:
        self._settings, self._snapshot, self._courier = settings, snapshot, courier
        self._record, self._journal, self._monotonic = record, journal, monotonic
        self._origin, self._told_file = origin_of(settings), DataVolume(settings).state_dir / TOLD_FILE
        self._saved = Condition.HEALTHY
        with suppress(OSError, KeyError, ValueError):
            self._saved = Condition[self._told_file.read_text()]
        self._unix_seconds = unix_seconds
        self._risks_file = self._told_file.with_name(RISKS_FILE)
        self._saved_risks = "{}"
        with suppress(OSError, ValueError):
            self._saved_risks = self._risks_file.read_text()
        self._outbox = Outbox(monotonic(), self._saved, self._saved_risks)
        self._lock = threading.Lock()
        self._last_holder: str | None = None
        self._vouches_until = -math.inf  # for a serving cluster, as the first in line
        self._complained_at: dict[str, float] = {}  # by the setting that fails
        self._wake_sender: Callable[[], None] = lambda: None

    def steppers(self) -> list[Stepper]:
        """None at all unless a URL is set."""
        steppers = []
        if url := self._settings.notify_url:
            steppers.append(Stepper("notifications", partial(self.send, url), self._journal))
            self._wake_sender = steppers[0].wake
        if url := self._settings.heartbeat_url:
            steppers.append(Stepper("heartbeat URL", partial(self.beat, url), self._journal))
        return [*steppers, Stepper("news", self.look, self._journal)] if steppers else []

    def look(self) -> float:
        snapshot, now = self._snapshot(), self._monotonic()
        if snapshot is None or snapshot.observation.stop_asked_at is not None:
            return LOOK_SECONDS
        store = snapshot.observation.store
        if store and store.lease:
            self._last_holder = store.lease.node
        place = place_of(snapshot.observation, self._last_holder)
        status = status_of(snapshot, now, self._settings, names_clients=True)
        self._vouches_until = now + 2 * LOOK_SECONDS if condition_of(status).serves and not place.ahead else now
        if not self._settings.notify_url:
            return LOOK_SECONDS
        origin = replace(self._origin, cluster_id=status.cluster_id)
        unix_seconds = self._unix_seconds()
        with self._lock:
            self._outbox.see_place(now, place)
            self._outbox.see_history(now, snapshot.events)
            self._outbox.see_verdict(now, status, unix_seconds, origin)
            self._outbox.see_repairs(now, snapshot.events, unix_seconds, origin)
            self._outbox.see_warnings(now, snapshot.workload, origin)
            self._outbox.see_risks(now, status, unix_seconds, origin)
            if dropped := self._outbox.give_up(now):
                self._say(UNDELIVERED, f"{NOTIFY_URL.name}: gave up on {dropped} of the waiting notifications")
        self._wake_sender()
        self._save()
        return LOOK_SECONDS

    def send(self, url: Secret) -> float:
        with self._lock:
            notice = self._outbox.due(self._monotonic())
            if notice is not None and (snapshot := self._snapshot()):  # a receipt may have come since the last look
                self._outbox.see_history(self._monotonic(), snapshot.events)
                notice = self._outbox.due(self._monotonic())
        if notice is None:
            return 2 * LOOK_SECONDS
        failure = self._courier.send(url, notice.message)
        with self._lock:
            if failure:
                self._outbox.failed(self._monotonic(), notice, requested_wait_seconds(failure))
            else:
                self._publish(self._outbox.delivered(self._monotonic(), notice, self._unix_seconds()))
        self._note_outcome(NOTIFY_URL.name, failure)
        return PACE_SECONDS

    def beat(self, url: Secret) -> float:
        began_at = self._monotonic()
        if began_at >= self._vouches_until:
            return LOOK_SECONDS
        failure = self._courier.call(url)
        self._note_outcome(HEARTBEAT_URL.name, failure)
        due_at = began_at + (HEARTBEAT_RETRY_SECONDS if failure else HEARTBEAT_SECONDS)
        return max(due_at - self._monotonic(), requested_wait_seconds(failure))

    def _save(self) -> None:
        if (told := self._outbox.told) is not self._saved:
            with suppress(OSError):  # a full disk is reported elsewhere
                write_file(self._told_file, told.name.encode())
                self._saved = told
        with self._lock:
            told_risks = self._outbox.reminders.as_text()
        if told_risks != self._saved_risks:
            with suppress(OSError):
                write_file(self._risks_file, told_risks.encode())
                self._saved_risks = told_risks

    def _note_outcome(self, setting: str, failure: str) -> None:
        now = self._monotonic()
        if failure and now - self._complained_at.get(setting, -math.inf) >= REMINDER_SECONDS:
            self._complained_at[setting] = now
            self._say(UNDELIVERED, f"{setting}: {failure}. It is tried again")
        elif not failure and self._complained_at.pop(setting, None) is not None:
            self._say(DELIVERED, f"{setting} works again")

    def _say(self, kind: str, text: str) -> None:
        self._publish(Event(self._settings.node, kind, text))

    def _publish(self, event: Event) -> None:
        self._journal.say(event.text, kind=event.kind)
        self._record(event)
