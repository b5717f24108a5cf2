"""Runs `rmqcluster monitor`, a process without a broker that watches the cluster's health.

It reads the status every few seconds, logs what has changed, and can serve the status, the status page and the metrics
over HTTP. It writes nothing to Redis, and is not the monitor that runs inside the lease holder's supervisor.
"""

import socket
from collections.abc import Callable, Mapping
from contextlib import nullcontext, suppress
from functools import partial
from signal import SIGINT, SIGTERM

from rmqcluster.base.config.settings import Settings
from rmqcluster.base.process.signals import Wakeup
from rmqcluster.base.steps import split_steps, step_lines
from rmqcluster.cluster.core.records import Event
from rmqcluster.cluster.core.workload.report import WarningKind
from rmqcluster.cluster.status.format import shown
from rmqcluster.cluster.status.history import EVENTS_READ
from rmqcluster.cluster.status.model import DONT, Status
from rmqcluster.cluster.status.warnings import gap_line, gaps, warning_lines
from rmqcluster.cluster.store.history import EventHistory
from rmqcluster.cluster.store.history_exchange import HistoryFetcher
from rmqcluster.cluster.store.redis_store import RedisStore
from rmqcluster.errors import ConfigurationError, StoreUnavailable
from rmqcluster.supervisor.agent.journal import Journal
from rmqcluster.supervisor.agent.threads import Stepper
from rmqcluster.supervisor.api.feed import PASSING
from rmqcluster.supervisor.api.monitor import MonitorApi

FETCH_SECONDS = 5.0
READ_SECONDS = 2.0  # between two readings
# A function that reads the cluster's status. It gets the members of the previous reading with their HTTP
# addresses, so that it can still ask them while Redis is unreachable.
Read = Callable[[Mapping[str, str | None]], Status]


class HealthLog:
    """Logs the status when it changes, and each warning and new event once."""

    def __init__(self, journal: Journal) -> None:
        self._journal = journal
        self._status = ""  # the text that was last logged, without its durations
        self._event_ids: set[str] | None = None
        self._warning_ids: set[str] = set()
        self._unchecked: set[WarningKind] = set()  # the kinds of warning that could not be checked last time

    def status(self, status: Status) -> None:
        """Log the verdict with its reasons and advice, if more than the durations in them has changed."""
        to_do, donts = status.to_do
        lines = [
            status.headline + (f" The master is {status.master}." if status.master else ""),
            *status.reasons,
            *(f"NEXT {text}" for text in status.next),
            *step_lines("DO ", split_steps(to_do)),
            *(DONT + text for text in donts),
        ]
        without_durations = PASSING.sub("", "\n".join(lines))
        if without_durations != self._status:
            self._status = without_durations
            for line in lines:
                self._journal.say(line, kind="monitor", epoch=status.epoch or 0)

    def warnings(self, status: Status) -> None:
        """Log each new warning, and any change in which kinds of warning cannot be checked.

        A warning is not logged again when its figures change. Its end is an event in the history, which `events` logs.
        """
        report = status.workload
        lines = list[str]()
        if report is not None:
            for warning in report.warnings:
                if warning.id not in self._warning_ids:
                    lines += warning_lines(warning, status.operator_shell)
            self._warning_ids = {warning.id for warning in report.warnings}
        unchecked = {kind for gap in gaps(report) for kind in gap.kinds}
        if unchecked != self._unchecked:
            self._unchecked = unchecked
            lines += [gap_line(gap) for gap in gaps(report)] or ["all kinds of warning are checked now"]
        for line in lines:
            self._journal.say(line, kind="monitor", epoch=status.epoch or 0)

    def events(self, events: tuple[Event, ...]) -> None:
        """Log the events that are new since the last call. The first call logs none, as those predate the start."""
        for event in events:
            if self._event_ids is not None and event.id not in self._event_ids:
                text = f"{event.actor}: {event.text}"
                self._journal.say(text, kind=shown(event.shown_kind, 40), rule=event.rule, epoch=event.epoch)
        self._event_ids = {event.id for event in events}


class _Follower:
    """Reads the status and the history, and passes them to the log and the HTTP interface."""

    def __init__(self, read: Read, store: RedisStore, log: HealthLog, api: MonitorApi) -> None:
        self._read = read
        self._store = store
        self._log = log
        self._api = api
        self._members: dict[str, str | None] = {}  # the last known HTTP address of each member
        self._events: tuple[Event, ...] = ()

    def fetch_history(self, fetcher: HistoryFetcher) -> float:
        """Ask the members for their history, and return the seconds until the next time."""
        for address in filter(None, self._members.values()):
            fetcher.fetch(address)
        return FETCH_SECONDS

    def step(self) -> float:
        """Take one reading, and return the seconds until the next."""
        status = self._read(self._members)
        self._members = {row.node: row.http or self._members.get(row.node) for row in status.members}
        if status.redis_reachable:
            with suppress(StoreUnavailable):  # The next status will report that Redis is unreachable.
                self._events = tuple(self._store.recent_events(EVENTS_READ))
                self._log.events(self._events)
        self._api.show(status, self._events)
        self._log.status(status)
        self._log.warnings(status)
        return READ_SECONDS


def run_monitor(settings: Settings, store: RedisStore, read: Read, *, http: bool) -> None:
    """Watch the cluster until SIGTERM or SIGINT arrives, and serve HTTP meanwhile if `http` is set.

    Raises ConfigurationError if the Erlang cookie is missing, or if the HTTP address cannot be bound.
    """
    if not settings.cookie:
        raise ConfigurationError(
            "RABBITMQ_ERLANG_COOKIE: required to verify the records in Redis; set the members' cookie, or use --demo"
        )
    name = f"monitor@{socket.gethostname()}"
    journal = Journal(name, settings.log)
    api = MonitorApi(settings, name)
    # The readings run on a thread, so that one that hangs never delays a stop.
    follower = _Follower(read, store, HealthLog(journal), api)
    steppers = [Stepper("monitor", follower.step, journal)]
    if http:
        api.history = history = EventHistory()  # only in memory, since the members keep it
        fetch = partial(follower.fetch_history, HistoryFetcher(history, settings))
        steppers.append(Stepper("history", fetch, journal))
    with Wakeup() as wakeup, api.listening() if http else nullcontext():
        journal.start()
        for warning in settings.warnings:
            journal.say(warning, kind="warning")
        serving = f"; HTTP on {settings.http_bind}:{settings.http_port}" if http else ""
        journal.say(f"following the cluster through Redis at {settings.redis.address}{serving}")
        for stepper in steppers:
            stepper.start()
        while not {SIGTERM, SIGINT} & wakeup.drain():
            wakeup.wait(READ_SECONDS)
        for stepper in steppers:
            stepper.stop(0.0)
        journal.say("stopped on request", kind="stopped")
        journal.stop()
