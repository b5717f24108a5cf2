"""`logs`: what all members wrote, supervisors and brokers, in the order of time."""

import heapq
import os
import shlex
from collections import deque
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, suppress
from datetime import UTC, datetime, timedelta
from threading import Event
from typing import TYPE_CHECKING, BinaryIO, cast

import click

from rmqcluster.base.text import printable
from rmqcluster.cli.completing import member_names
from rmqcluster.cli.maintain.pause import seconds_of
from rmqcluster.cli.session import echo_json, json_option, target_options
from rmqcluster.cli.terminal import echo
from rmqcluster.cli.watch import on_hosts
from rmqcluster.cli.watch.log_lines import BEFORE_ALL, HEAD, LEVELS, LINES, Line, LogQuery
from rmqcluster.cluster.status.format import short_name
from rmqcluster.deploy.demo import acts, state
from rmqcluster.deploy.demo.state import DemoState, NodeState
from rmqcluster.errors import NotRunning, OperationRefused
from rmqcluster.operate.targets.base import ClusterTarget
from rmqcluster.operate.targets.local import DemoTarget, HostsTarget

if TYPE_CHECKING:
    from rmqcluster.operate.targets.stack import StackTarget

POLL_SECONDS = 0.25


class Source:
    """The log of one member, read on from where it was read last."""

    def __init__(self, member: str, file: BinaryIO) -> None:
        self._file = file
        self._last = Line(BEFORE_ALL, member, None, "")

    @property
    def is_removed(self) -> bool:
        return os.fstat(self._file.fileno()).st_nlink == 0

    def read(self) -> Iterator[Line]:
        """New whole lines. One without a time belongs to the line before it."""
        while (raw := self._file.readline()).endswith(b"\n"):
            text = raw.decode("utf-8", "replace").rstrip()
            at, level = self._last.at, self._last.level
            if head := HEAD.match(text):
                at, level = max(at, datetime.fromisoformat(head[1])), head[2]
            self._last = Line(at, self._last.member, level, text)
            yield self._last
        self._file.seek(-len(raw), os.SEEK_CUR)


@click.command()
@click.option("--follow", is_flag=True, help="Print new lines as they come, until Ctrl-C.")
@click.option("--lines", type=click.IntRange(1), help=f"How many of the last; default is {LINES}, or all with --since.")
@click.option("--since", "seconds", callback=seconds_of, metavar="D", help="Not older than 90s, 10m, 2h.")
@click.option(
    "--member",
    "members",
    metavar="N",
    multiple=True,
    shell_complete=member_names,
    help="Only this member's; repeatable.",
)
@click.option("--level", type=click.Choice(LEVELS), default="info", help="Of brokers, only this and worse.")
@click.argument("names", nargs=-1, shell_complete=member_names)
@json_option
@target_options()
def logs(
    target: ClusterTarget,
    follow: bool,
    lines: int | None,
    seconds: float | None,
    members: tuple[str, ...],
    level: str,
    names: tuple[str, ...],
    as_json: bool,
) -> int:
    """Show all logs as one, in the order of time, or those of the members and services in NAMES.

    With --follow, JSON is line by line.
    """
    since = datetime.now(UTC) - timedelta(seconds=seconds) if seconds else None
    query = LogQuery((*members, *names), lines or (None if since else LINES), since, level, follow, as_json)
    if isinstance(target, DemoTarget):
        return _of_demo(state.load(target.directory), query)
    if isinstance(target, HostsTarget):
        instead = f"on plain hosts, each member's log is in its host's journal. There, type:  {_journalctl(query)}"
        raise OperationRefused(on_hosts.advice(target, "logs", instead))  # exit code 1, as released
    from rmqcluster.cli.watch import stack_logs

    return stack_logs.show(cast("StackTarget", target).inside, query)


def _journalctl(query: LogQuery) -> str:
    argv = ["journalctl", "-u", "rmqcluster"]
    argv += ["--lines", str(query.lines)] if query.lines else []
    argv += ["--since", f"{query.since:%Y-%m-%d %H:%M:%S} UTC"] if query.since else []
    argv += ["--follow"] if query.follow else []
    argv += ["--output", "json"] if query.as_json else []
    return shlex.join(argv)


def _member(demo: DemoState, name: str) -> NodeState:
    """Raises WrongArgument, and OperationRefused for a service whose lines cannot be merged by their time."""
    files = {"redis": "redis/redis.log", "proxy": "proxy/haproxy.log"} | {task: f"{task}.log" for task in demo.tasks}
    if name in files:
        file = demo.directory / files[name]
        raise OperationRefused(f"the demo merges only its members' logs. Type:  tail {shlex.quote(str(file))}")
    return demo.node(acts.node_number(name))


def _of_demo(demo: DemoState, query: LogQuery) -> int:
    chosen = [_member(demo, name) for name in query.names] or demo.nodes
    since, level, follow, as_json = query.since or BEFORE_ALL, query.level, query.follow, query.as_json
    with ExitStack() as open_files:
        try:
            files = {one.name: open_files.enter_context(demo.log_file(one.number).open("rb")) for one in chosen}
        except OSError as error:
            raise NotRunning(f"{error.filename} cannot be read: {error.strerror}") from None
        sources = [Source(name, file) for name, file in files.items()]
        found = (line for line in merged(sources, level) if line.at >= since)
        last = deque(found, query.lines)
        if as_json and not follow:
            echo_json([line.as_json() for line in last])
            return 0
        _print(last, as_json)
        with suppress(KeyboardInterrupt):
            pacing = Event()
            while follow and not all(one.is_removed for one in sources):
                pacing.wait(POLL_SECONDS)
                _print(merged(sources, level), as_json)
    return 0


def merged(sources: Iterable[Source], level: str) -> Iterator[Line]:
    lines = heapq.merge(*(source.read() for source in sources), key=lambda line: line.at)
    return (line for line in lines if line.reaches(level))


def _print(lines: Iterable[Line], as_json: bool) -> None:
    if as_json:
        for line in lines:
            echo_json(line.as_json(), indent=None)
    elif text := "\n".join(f"{short_name(line.member)} | {printable(line.text)}" for line in lines):
        echo(text)
