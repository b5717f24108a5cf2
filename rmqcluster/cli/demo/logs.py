"""Reads the log files of the demo's members, and merges them by time."""

import heapq
import os
import shlex
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, suppress
from datetime import datetime
from threading import Event
from typing import BinaryIO

from rmqcluster.cli.log_lines import BEFORE_ALL, HEAD, Line, LogQuery, print_lines
from rmqcluster.cli.terminal import echo_json
from rmqcluster.deploy.demo import acts
from rmqcluster.deploy.demo.state import DemoState, NodeState
from rmqcluster.errors import NotRunning, OperationRefused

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


def show(demo: DemoState, query: LogQuery) -> int:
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
        print_lines(last_lines, as_json)
        with suppress(KeyboardInterrupt):
            pacing = Event()
            while follow and not all(source.is_removed for source in sources):
                pacing.wait(POLL_SECONDS)
                print_lines(merged(sources, level), as_json)
    return 0


def _member(demo: DemoState, name: str) -> NodeState:
    """Return the demo's member with this name or number.

    Raises WrongArgument for an unknown name, and OperationRefused for a service whose lines cannot be merged by time.
    """
    service_logs = {"redis": "redis/redis.log", "proxy": "proxy/haproxy.log", "backup": "backup.log"} | {
        task: f"{task}.log" for task in demo.tasks
    }
    if name in service_logs:
        file = demo.directory / service_logs[name]
        raise OperationRefused(f"the demo merges only its members' logs. Type:  tail {shlex.quote(str(file))}")
    return demo.node(acts.node_number(name))


def merged(sources: Iterable[Source], level: str) -> Iterator[Line]:
    """Return the new lines of all sources in the order of time, without those that are less severe than `level`."""
    lines = heapq.merge(*(source.read() for source in sources), key=lambda line: line.at)
    return (line for line in lines if line.reaches(level))
