"""The logs of a stack's services, which Docker keeps. Importing it needs Docker's SDK."""

import threading
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from datetime import datetime
from operator import itemgetter

import click

from rmqcluster.base.commands import UP
from rmqcluster.base.text import printable
from rmqcluster.cli.session import echo_json
from rmqcluster.cli.terminal import echo, say
from rmqcluster.cli.watch.log_lines import BEFORE_ALL, HEAD, LEVELS, Line, LogQuery
from rmqcluster.cluster.status.format import short_name
from rmqcluster.deploy.swarm.deploy.inside import Inside
from rmqcluster.deploy.swarm.facts import MEMBERS, EngineUnavailable, Service
from rmqcluster.errors import ExitCode, OperationRefused

SEARCHED_LINES = 10_000  # of each service, for the last ones of a level; Docker knows no levels
TimedLine = tuple[bytes, Line]  # with Docker's time, which is finer than a datetime


def show(inside: Inside, query: LogQuery, *, per_service: bool = False) -> int:
    """With `per_service`, the number of lines is that of each service. Returns the exit code."""
    services = _chosen(inside, query.names)
    logs, failures = dict[str, list[TimedLine]](), list[str]()
    for service in services:
        try:
            logs[service.name] = _read(inside, service, query)
        except EngineUnavailable as error:
            failures.append(_labelled(service.name, f"its log is unreachable: {error}"))
    merged = sorted((timed for log in logs.values() for timed in log), key=itemgetter(0))
    lines = [line for _, line in merged if line.reaches(query.level)]
    if query.lines and not per_service:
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
    services = inside.engine.services(inside.stack)
    if not services:
        raise OperationRefused(f"stack {inside.stack} is not deployed. Type:  {UP}")
    wanted = [f"rabbitmq{name}" if name.isdecimal() else short_name(name) for name in names]
    if unknown := printable(" ".join(name for name in wanted if name not in services), 200):
        raise click.UsageError(
            f"no service {unknown} in stack {inside.stack}; there are: {', '.join(sorted(services))}"
        )
    return [services[name] for name in sorted(set(wanted) or services)]


def _read(inside: Inside, service: Service, query: LogQuery) -> list[TimedLine]:
    count = query.lines
    if count and LEVELS.index(query.level) > LEVELS.index("info"):
        count = max(count, SEARCHED_LINES)
    since = int(query.since.timestamp()) if query.since else 0
    return list(_parsed(service.name, inside.engine.timed_logs(service.id, count, since)))


def _parsed(service: str, log: Iterable[tuple[bytes, str]]) -> Iterator[TimedLine]:
    """A line without a head has the level of the line before it. A remark on the log itself has none."""
    member, level = f"rabbit@{service}" if service in MEMBERS else service, None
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


def _follow(inside: Inside, services: Sequence[Service], read: Mapping[str, list[TimedLine]], query: LogQuery) -> None:
    def follow(service: Service) -> None:
        last = max((stamp for stamp, line in read.get(service.name, ()) if line.at != BEFORE_ALL), default=b"")
        since = int(query.since.timestamp()) if query.since else 0
        try:
            for _, line in _parsed(service.name, inside.engine.follow(service.id, last, since)):
                _print([line] if line.reaches(query.level) else [], query.as_json)
        except EngineUnavailable as error:
            say(_labelled(service.name, f"its log has ended: {error}"), err=query.as_json)

    threads = [threading.Thread(target=follow, args=(service,), daemon=True) for service in services]
    for thread in threads:
        thread.start()
    with suppress(KeyboardInterrupt):  # the operator ends it like this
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
