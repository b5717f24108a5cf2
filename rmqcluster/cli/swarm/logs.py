"""Prints the logs of a stack's services, which Docker keeps. Importing this module needs Docker's SDK."""

import threading
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from datetime import datetime
from operator import itemgetter

import click

from rmqcluster.base.commands import UP
from rmqcluster.base.text import printable
from rmqcluster.cli.log_lines import BEFORE_ALL, HEAD, LEVELS, Line, LogQuery
from rmqcluster.cli.terminal import echo, echo_json, say
from rmqcluster.cluster.status.format import short_name
from rmqcluster.deploy.swarm.deploy.inside import Inside
from rmqcluster.deploy.swarm.facts import BACKUP, BACKUP_ROLE, MEMBERS, EngineUnavailable, Service
from rmqcluster.errors import ExitCode, OperationRefused

# Docker cannot filter by level, so this many lines of each service are searched for those of a higher level.
SEARCHED_LINES = 10_000
TimedLine = tuple[bytes, Line]  # a line with Docker's timestamp, which is more precise than a datetime


def show(inside: Inside, query: LogQuery) -> int:
    """Print the logs that the query selects, merged by time, and return the exit code."""
    services = _chosen(inside, query.names)
    logs = dict[str, list[TimedLine]]()
    failures = list[str]()
    for service in services:
        try:
            logs[service.name] = _read(inside, service, query)
        except EngineUnavailable as error:
            failures.append(_labelled(service.name, f"its log is unreachable: {error}"))
    merged = sorted((timed_line for log in logs.values() for timed_line in log), key=itemgetter(0))
    lines = [line for _, line in merged if line.reaches(query.level)]
    if query.lines and not query.per_service:
        lines = lines[-query.lines :]
    if query.as_json and not query.follow:
        echo_json([line.as_json() for line in lines])
    else:
        _print(lines, query.as_json)
    if failures:
        say("\n".join(failures), err=query.as_json)
    if query.follow:
        _follow(inside, services, logs, query)
        return int(ExitCode.OK)
    return int(ExitCode.DEGRADED if failures else ExitCode.OK)


def _chosen(inside: Inside, names: Sequence[str]) -> list[Service]:
    """Return the services with these names, or all if there are no names. A member may be named by number or node.

    Raises OperationRefused if the stack is not deployed, and click.UsageError for an unknown name.
    """
    services = inside.engine.services(inside.stack)
    if not services:
        raise OperationRefused(f"stack {inside.stack} is not deployed. Type:  {UP}")
    service_names = [f"rabbitmq{name}" if name.isdecimal() else short_name(name) for name in names]
    service_names = [BACKUP if name == BACKUP_ROLE and name not in services else name for name in service_names]
    if unknown := printable(" ".join(name for name in service_names if name not in services), 200):
        raise click.UsageError(
            f"no service {unknown} in stack {inside.stack}; there are: {', '.join(sorted(services))}"
        )
    return [services[name] for name in sorted(set(service_names) or services)]


def _read(inside: Inside, service: Service, query: LogQuery) -> list[TimedLine]:
    """Fetch the lines that a service has logged so far, within the query's limits of time and number.

    For a level above info, that number is raised to `SEARCHED_LINES`. The caller filters by level.
    """
    count = query.lines
    if count and LEVELS.index(query.level) > LEVELS.index("info"):
        count = max(count, SEARCHED_LINES)
    since = int(query.since.timestamp()) if query.since else 0
    return list(_parsed(service.name, inside.engine.timed_logs(service.id, count, since)))


def _parsed(service: str, log: Iterable[tuple[bytes, str]]) -> Iterator[TimedLine]:
    """Yield Docker's log entries as lines, each with its timestamp.

    A line that does not begin with a time gets the level of the line before it. A remark about the log itself, which
    has no timestamp, gets no level.
    """
    member = f"rabbit@{service}" if service in MEMBERS else service
    level = None
    for stamp, text in log:
        if head := HEAD.match(text):
            level = head[2]
        at = _time(stamp)
        yield stamp, Line(at, member, None if at == BEFORE_ALL else level, text)


def _time(stamp: bytes) -> datetime:
    try:
        return datetime.fromisoformat(stamp.decode())
    except ValueError:  # the engine's own messages have no time
        return BEFORE_ALL


def _follow(
    inside: Inside, services: Sequence[Service], earlier_lines: Mapping[str, list[TimedLine]], query: LogQuery
) -> None:
    """Print the services' new lines as they come, with one thread for each, until Ctrl-C or the end of all logs.

    `earlier_lines` has what was read already, by service. Each log continues after its last line there.
    """

    def follow(service: Service) -> None:
        last_stamp = max(
            (stamp for stamp, line in earlier_lines.get(service.name, ()) if line.at != BEFORE_ALL), default=b""
        )
        since = int(query.since.timestamp()) if query.since else 0
        try:
            for _, line in _parsed(service.name, inside.engine.follow(service.id, last_stamp, since)):
                _print([line] if line.reaches(query.level) else [], query.as_json)
        except EngineUnavailable as error:
            say(_labelled(service.name, f"its log has ended: {error}"), err=query.as_json)

    threads = [threading.Thread(target=follow, args=(service,), daemon=True) for service in services]
    for thread in threads:
        thread.start()
    with suppress(KeyboardInterrupt):  # Ctrl-C is the normal way to end this
        for thread in threads:
            thread.join()


def _print(lines: Sequence[Line], as_json: bool) -> None:
    if as_json:
        for line in lines:
            echo_json(line.as_json(), indent=None)
    elif lines:
        echo("\n".join(_labelled(short_name(line.member), line.text) for line in lines))


def _labelled(service: str, text: str) -> str:
    return f"{service:<10} | {text}"
