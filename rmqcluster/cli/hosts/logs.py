"""Reads the journals of hosts over ssh, and merges them by time."""

from collections.abc import Iterable
from contextlib import suppress
from datetime import UTC, datetime
from itertools import chain
from threading import Event

from rmqcluster.base.text import printable
from rmqcluster.cli.log_lines import HEAD, LEVELS, Line, LogQuery, print_lines
from rmqcluster.cli.terminal import echo_json, warn
from rmqcluster.deploy.hosts import layout
from rmqcluster.deploy.hosts.fleet import HostFleet, in_parallel
from rmqcluster.deploy.hosts.project import host_of
from rmqcluster.deploy.hosts.ssh import SshHost
from rmqcluster.errors import ExitCode, PlatformUnavailable, WrongArgument

SEARCHED_LINES = 10_000  # of each journal, for the lines of a level above info
POLL_SECONDS = 1.0
BACKUP = "backup"  # stands for the backup service on all hosts


class UnitJournal:
    """The log of one service on one host. Each read continues where the previous one stopped."""

    def __init__(self, label: str, host: SshHost, unit: str) -> None:
        self._label = label
        self._host = host
        self._unit = unit
        self._cursor = ""
        self._level: str | None = None
        self.is_unreachable = False

    def read(self, query: LogQuery) -> list[Line]:
        """Return the new lines. If the host does not answer, say so once, and return none."""
        count = query.lines
        if count and LEVELS.index(query.level) > LEVELS.index("info"):
            count = max(count, SEARCHED_LINES)
        since = int(query.since.timestamp()) if query.since else 0
        try:
            entries = self._host.call("journal", self._unit, count, since, self._cursor)
        except PlatformUnavailable as error:
            if not self.is_unreachable:
                warn(str(error))
            self.is_unreachable = True
            return []
        self.is_unreachable = False
        lines = []
        for entry in entries:
            self._cursor = entry["cursor"]
            if head := HEAD.match(entry["text"]):
                self._level = head[2]
            lines.append(Line(datetime.fromtimestamp(entry["at"], UTC), self._label, self._level, entry["text"]))
        return [line for line in lines if line.reaches(query.level)]


def show(fleet: HostFleet, query: LogQuery) -> int:
    """Print the logs that the query selects, and return the exit code."""
    fleet.contact_all(lock=False)
    for failure in fleet.failures.values():
        warn(failure)
    journals = _chosen(fleet, [host_of(name) for name in query.names])

    def read_all() -> Iterable[list[Line]]:
        return in_parallel(lambda name: journals[name].read(query), journals).values()

    lines = query.last_lines(read_all())
    if query.as_json and not query.follow:
        echo_json([line.as_json() for line in lines])
    else:
        print_lines(lines, query.as_json)
    with suppress(KeyboardInterrupt):
        while query.follow and journals:
            Event().wait(POLL_SECONDS)
            print_lines(sorted(chain(*read_all()), key=lambda line: line.at), query.as_json)
    is_incomplete = fleet.failures or any(journal.is_unreachable for journal in journals.values())
    return int(ExitCode.DEGRADED if is_incomplete else ExitCode.OK)


def _chosen(fleet: HostFleet, names: list[str]) -> dict[str, UnitJournal]:
    journals = {name: UnitJournal(fleet.facts[name].node, host, layout.UNIT) for name, host in fleet.hosts.items()}
    if fleet.redis_host:
        journals.setdefault("redis", UnitJournal("redis", fleet.hosts[fleet.redis_host], layout.REDIS_UNIT))
    groups = {name: {name: journal} for name, journal in journals.items()}
    labels = {name: f"{BACKUP}-{facts.host_name}" for name, facts in fleet.facts.items() if facts.backup_files}
    if labels:
        instances = {label: UnitJournal(label, fleet.hosts[name], layout.BACKUP_UNIT) for name, label in labels.items()}
        groups[BACKUP] = groups.get(BACKUP, {}) | instances
    if unknown := [name for name in names if name not in groups]:
        raise WrongArgument(f"no log of {printable(', '.join(unknown), 200)} was found. Give {', '.join(groups)}")
    return {label: journal for name in names or groups for label, journal in groups[name].items()}
