"""The threads that send a supervisor's notifications. There are three, so that none waits for another:

- `look` compares the cluster's status with what was already notified, and queues any news in the outbox.
- `send` delivers the queued notifications to the notification URL.
- `beat` calls the heartbeat URL of an outside monitoring service while the cluster serves.

Every member runs those that its configured URLs need. To avoid duplicates, the members form a line, with the lease
holder first. The sender writes a *receipt* into the history, and the next member in line sends only if no receipt
appears.
"""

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

HEARTBEAT_SECONDS = 60.0
HEARTBEAT_RETRY_SECONDS = 20.0
PACE_SECONDS = 1.0  # between two notifications, because Slack accepts one message a second
# A lasting failure to deliver is recorded this often, so that it neither floods the history nor drops out of it.
REMINDER_SECONDS = 3600.0
# These files beside the marker keep what was last notified. An all-clear is then sent even after an outage of all
# members and Redis, and warnings about certificates or backups are not repeated after a restart.
TOLD_FILE = "notified-verdict"
RISKS_FILE = "notified-risks"


def origin_of(settings: Settings) -> Origin:
    """Return what a notification says about its sender, and about where the operator should type commands."""
    is_demo = cluster_kind_of((settings.node, settings.host_id)) is ClusterKind.DEMO
    host = host_name(settings.host_id) if settings.host_id and not is_demo else socket.gethostname()
    return Origin(settings.prefix, settings.node, host, shell_of(settings), where_to_type(settings))


class Notifier:
    """The state that the three threads share. `record` queues an event for the history.

    `look`, `send` and `beat` each do one step, and return the seconds until they are due again.
    """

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
        self._settings = settings
        self._snapshot = snapshot
        self._courier = courier
        self._record = record
        self._journal = journal
        self._monotonic = monotonic
        self._origin = origin_of(settings)
        self._verdict_file = DataVolume(settings).state_dir / TOLD_FILE
        self._saved_verdict = Condition.HEALTHY
        with suppress(OSError, KeyError, ValueError):
            self._saved_verdict = Condition[self._verdict_file.read_text()]
        self._unix_seconds = unix_seconds
        self._risks_file = self._verdict_file.with_name(RISKS_FILE)
        self._saved_risks = "{}"
        with suppress(OSError, ValueError):
            self._saved_risks = self._risks_file.read_text()
        self._outbox = Outbox(monotonic(), self._saved_verdict, self._saved_risks)
        self._lock = threading.Lock()
        self._last_holder: str | None = None
        # Until then, this member may call the heartbeat URL: it saw the cluster serving, and was first in line.
        self._vouches_until = -math.inf
        self._complained_at: dict[str, float] = {}  # when a failure was last recorded, by the name of its URL's setting
        self._wake_sender: Callable[[], None] = lambda: None

    def steppers(self) -> list[Stepper]:
        """Create the threads that the configured URLs need. Without any URL there are none."""
        steppers = []
        if url := self._settings.notify_url:
            steppers.append(Stepper("notifications", partial(self.send, url), self._journal))
            self._wake_sender = steppers[0].wake
        if url := self._settings.heartbeat_url:
            steppers.append(Stepper("heartbeat URL", partial(self.beat, url), self._journal))
        return [*steppers, Stepper("news", self.look, self._journal)] if steppers else []

    def look(self) -> float:
        """Work out this member's place in line, and queue a notification for whatever is new in the status."""
        snapshot = self._snapshot()
        now = self._monotonic()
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
        """Send the next notification that is due, and record its receipt or schedule its retry."""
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
        """Call the heartbeat URL, if the cluster serves and this member is first in line."""
        began_at = self._monotonic()
        if began_at >= self._vouches_until:
            return LOOK_SECONDS
        failure = self._courier.call(url)
        self._note_outcome(HEARTBEAT_URL.name, failure)
        due_at = began_at + (HEARTBEAT_RETRY_SECONDS if failure else HEARTBEAT_SECONDS)
        return max(due_at - self._monotonic(), requested_wait_seconds(failure))

    def _save(self) -> None:
        """Write what was last notified to the volume, if it has changed."""
        if (verdict := self._outbox.told) is not self._saved_verdict:
            with suppress(OSError):  # a full disk is reported elsewhere
                write_file(self._verdict_file, verdict.name.encode())
                self._saved_verdict = verdict
        with self._lock:
            risks = self._outbox.reminders.as_text()
        if risks != self._saved_risks:
            with suppress(OSError):
                write_file(self._risks_file, risks.encode())
                self._saved_risks = risks

    def _note_outcome(self, setting: str, failure: str) -> None:
        """Record that the URL in `setting` fails, at most once an hour, or that it works again."""
        now = self._monotonic()
        if failure and now - self._complained_at.get(setting, -math.inf) >= REMINDER_SECONDS:
            self._complained_at[setting] = now
            self._say(UNDELIVERED, f"{setting}: {failure}. It is tried again")
        elif not failure and self._complained_at.pop(setting, None) is not None:
            self._say(DELIVERED, f"{setting} works again")

    def _say(self, kind: str, text: str) -> None:
        self._publish(Event(self._settings.node, kind, text))

    def _publish(self, event: Event) -> None:
        """Write an event to the log and the history."""
        self._journal.say(event.text, kind=event.kind)
        self._record(event)
