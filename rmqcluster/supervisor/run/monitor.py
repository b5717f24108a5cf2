"""`rmqcluster monitor`: follows the cluster's health without a broker of its own. It writes nothing to Redis."""

import socket
from collections.abc import Callable, Mapping
from contextlib import nullcontext, suppress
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
from rmqcluster.cluster.store.redis_store import RedisStore
from rmqcluster.errors import ConfigurationError, StoreUnavailable
from rmqcluster.supervisor.agent.journal import Journal
from rmqcluster.supervisor.agent.threads import Stepper
from rmqcluster.supervisor.api.feed import PASSING
from rmqcluster.supervisor.api.monitor import MonitorApi

READ_SECONDS = 2.0
Read = Callable[[Mapping[str, str | None]], Status]  # is given the members seen last, with their HTTP addresses


class HealthLog:
    """Logs the status when it changes, and each warning and new event once."""

    def __init__(self, journal: Journal) -> None:
        self._journal = journal
        self._status = ""
        self._event_ids: set[str] | None = None
        self._warning_ids: set[str] = set()
        self._unchecked: set[WarningKind] = set()

    def status(self, status: Status) -> None:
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
        """New figures in their sentences are no news. The end of a warning is an event."""
        report, lines = status.workload, list[str]()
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
        """The first call brings the history from before the start, which is no news."""
        for event in events:
            if self._event_ids is not None and event.id not in self._event_ids:
                text = f"{event.actor}: {event.text}"
                self._journal.say(text, kind=shown(event.shown_kind, 40), rule=event.rule, epoch=event.epoch)
        self._event_ids = {event.id for event in events}


class _Follower:
    def __init__(self, read: Read, store: RedisStore, log: HealthLog, api: MonitorApi) -> None:
        self._read, self._store, self._log, self._api = read, store, log, api
        self._members: dict[str, str | None] = {}
        self._events: tuple[Event, ...] = ()

    def step(self) -> float:
        status = self._read(self._members)
        self._members = {row.node: row.http or self._members.get(row.node) for row in status.members}
        if status.redis_reachable:
            with suppress(StoreUnavailable):  # the next status reports it
                self._events = tuple(self._store.recent_events(EVENTS_READ))
                self._log.events(self._events)
        self._api.show(status, self._events)
        self._log.status(status)
        self._log.warnings(status)
        return READ_SECONDS


def run_monitor(settings: Settings, store: RedisStore, read: Read, *, http: bool) -> None:
    """Follow the cluster until SIGTERM or SIGINT. Raises ConfigurationError."""
    if not settings.cookie:
        raise ConfigurationError(
            "RABBITMQ_ERLANG_COOKIE: required to verify the records in Redis; set the members' cookie, or use --demo"
        )
    name = f"monitor@{socket.gethostname()}"
    journal, api = Journal(name, settings.log), MonitorApi(settings, name)
    # On a thread, so that a reading that hangs never delays a stop.
    follower = Stepper("monitor", _Follower(read, store, HealthLog(journal), api).step, journal)
    with Wakeup() as wakeup, api.listening() if http else nullcontext():
        journal.start()
        for warning in settings.warnings:
            journal.say(warning, kind="warning")
        serving = f"; HTTP on {settings.http_bind}:{settings.http_port}" if http else ""
        journal.say(f"following the cluster through Redis at {settings.redis.address}{serving}")
        follower.start()
        while not {SIGTERM, SIGINT} & wakeup.drain():
            wakeup.wait(READ_SECONDS)
        follower.stop(0.0)
        journal.say("stopped on request", kind="stopped")
        journal.stop()
