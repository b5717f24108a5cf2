"""The `logs` command, which merges by time the logs of the demo's members, or of all services of a stack.

This module reads the demo's log files, `stack_logs.py` a stack's logs, and `host_logs.py` those of hosts over ssh.
Typed on a plain host itself, the command only says how to use journalctl.
"""

import heapq
import os
import shlex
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
from rmqcluster.operate.targets.over_ssh import SshTarget

if TYPE_CHECKING:
    from rmqcluster.operate.targets.stack import StackTarget

POLL_SECONDS = 0.25


class Source:
    """The log file of one member. Each read continues where the previous one stopped."""

    def __init__(self, member: str, file: BinaryIO) -> None:
        self._file = file
        self._last = Line(BEFORE_ALL, member, None, "")

    @property
    def is_removed(self) -> bool:
        """Whether the open file has been deleted, as happens when the demo is removed."""
        return os.fstat(self._file.fileno()).st_nlink == 0

    def read(self) -> Iterator[Line]:
        """Yield the complete lines that are new. A line without a time gets the time and level of the line before
        it.
        """
        while (raw := self._file.readline()).endswith(b"\n"):
            text = raw.decode("utf-8", "replace").rstrip()
            at = self._last.at
            level = self._last.level
            if head := HEAD.match(text):
                at = max(at, datetime.fromisoformat(head[1]))  # merging needs times that never go back
                level = head[2]
            self._last = Line(at, self._last.member, level, text)
            yield self._last
        self._file.seek(-len(raw), os.SEEK_CUR)  # an unfinished last line is read again next time


@click.command()
@click.option("--follow", is_flag=True, help="Print new lines as they come, until Ctrl-C.")
@click.option(
    "--lines",
    type=click.IntRange(1),
    help=f"Show this many of the last lines. The default is {LINES}, or all lines with --since.",
)
@click.option("--per-service", is_flag=True, help="Show that many lines of each log, however old they are.")
@click.option(
    "--since",
    "seconds",
    callback=seconds_of,
    metavar="D",
    help="Show only lines that are not older than this, such as 90s, 10m or 2h.",
)
@click.option(
    "--member",
    "members",
    metavar="N",
    multiple=True,
    shell_complete=member_names,
    help="Show only the log of this member. May be repeated.",
)
@click.option(
    "--level",
    type=click.Choice(LEVELS),
    default="info",
    help="Leave out the brokers' lines that are less severe than this level.",
)
@click.argument("names", nargs=-1, shell_complete=member_names)
@json_option
@target_options()
def logs(
    target: ClusterTarget,
    follow: bool,
    lines: int | None,
    per_service: bool,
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
    query = LogQuery(
        (*members, *names), lines or (None if since else LINES), since, level, follow, as_json, per_service
    )
    if isinstance(target, DemoTarget):
        return _of_demo(state.load(target.directory), query)
    if isinstance(target, SshTarget):
        from rmqcluster.cli.watch import host_logs

        return host_logs.show(target.fleet(), query, _print)
    if isinstance(target, HostsTarget):
        instead = f"on plain hosts, each member's log is in its host's journal. There, type:  {_journalctl(query)}"
        raise OperationRefused(on_hosts.advice(target, "logs", instead))  # exit code 1, as in earlier releases
    from rmqcluster.cli.watch import stack_logs

    return stack_logs.show(cast("StackTarget", target).inside, query)


def _journalctl(query: LogQuery) -> str:
    """Return the journalctl command that comes closest to this query."""
    argv = ["journalctl", "-u", "rmqcluster"]
    argv += ["--lines", str(query.lines)] if query.lines else []
    argv += ["--since", f"{query.since:%Y-%m-%d %H:%M:%S} UTC"] if query.since else []
    argv += ["--follow"] if query.follow else []
    argv += ["--output", "json"] if query.as_json else []
    return shlex.join(argv)


def _member(demo: DemoState, name: str) -> NodeState:
    """Return the demo's member with this name or number.

    Raises WrongArgument for an unknown name, and OperationRefused for a service whose lines cannot be merged by time.
    """
    service_logs = {"redis": "redis/redis.log", "proxy": "proxy/haproxy.log"} | {
        task: f"{task}.log" for task in demo.tasks
    }
    if name in service_logs:
        file = demo.directory / service_logs[name]
        raise OperationRefused(f"the demo merges only its members' logs. Type:  tail {shlex.quote(str(file))}")
    return demo.node(acts.node_number(name))


def _of_demo(demo: DemoState, query: LogQuery) -> int:
    """Print the merged logs of the demo's members, follow them if that is wanted, and return the exit code."""
    members = [_member(demo, name) for name in query.names] or demo.nodes
    since = query.since or BEFORE_ALL
    level = query.level
    follow = query.follow
    as_json = query.as_json
    with ExitStack() as open_files:
        try:
            files = {
                member.name: open_files.enter_context(demo.log_file(member.number).open("rb")) for member in members
            }
        except OSError as error:
            raise NotRunning(f"{error.filename} cannot be read: {error.strerror}") from None
        sources = [Source(name, file) for name, file in files.items()]
        last_lines = query.last_lines(
            (line for line in source.read() if line.at >= since and line.reaches(level)) for source in sources
        )
        if as_json and not follow:
            echo_json([line.as_json() for line in last_lines])
            return 0
        _print(last_lines, as_json)
        with suppress(KeyboardInterrupt):
            pacing = Event()
            while follow and not all(source.is_removed for source in sources):
                pacing.wait(POLL_SECONDS)
                _print(merged(sources, level), as_json)
    return 0


def merged(sources: Iterable[Source], level: str) -> Iterator[Line]:
    """Return the new lines of all sources in the order of time, without those that are less severe than `level`."""
    lines = heapq.merge(*(source.read() for source in sources), key=lambda line: line.at)
    return (line for line in lines if line.reaches(level))


def _print(lines: Iterable[Line], as_json: bool) -> None:
    if as_json:
        for line in lines:
            echo_json(line.as_json(), indent=None)
    elif text := "\n".join(f"{short_name(line.member)} | {printable(line.text)}" for line in lines):
        echo(text)
