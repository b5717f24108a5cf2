"""`logs`: what all members of the demo wrote, supervisors and brokers, in the order of time."""

import heapq
import os
import re
from collections import deque
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from threading import Event
from typing import BinaryIO

import click

from rmqcluster.cli.maintain.pause import seconds_of
from rmqcluster.cli.session import Session, command_options, echo_json
from rmqcluster.cli.terminal import echo
from rmqcluster.demo import acts, state
from rmqcluster.demo.layout import default_directory
from rmqcluster.errors import NotRunning, OperationRefused
from rmqcluster.status.format import short_name
from rmqcluster.text import printable

LINES = 100
POLL_SECONDS = 0.25
LEVELS = ("debug", "info", "notice", "warning", "error", "critical")
HEAD = re.compile(rf"(\d{{4}}-\d\d-\d\d[T ][\d:.]+(?:Z|[+-]\d\d:\d\d)) (?:\[({'|'.join(LEVELS)})\])?")
BEFORE_ALL = datetime.min.replace(tzinfo=UTC)
ELSEWHERE = (
    "only the demo's logs are files: rmqcluster --demo logs. Those of a stack are with Docker: rmqcluster swarm logs. "
    "Elsewhere a member writes to its standard output: see what started it, for instance journalctl"
)


@dataclass(frozen=True, slots=True)
class Line:
    """`level` is RabbitMQ's; a supervisor's lines have none."""

    at: datetime
    member: str
    level: str | None
    text: str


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
@click.option("--member", "members", metavar="N", multiple=True, help="Only this member's; repeatable.")
@click.option("--level", type=click.Choice(LEVELS), default="info", help="Of brokers, only this and worse.")
@command_options()
def logs(
    session: Session,
    follow: bool,
    lines: int | None,
    seconds: float | None,
    members: tuple[str, ...],
    level: str,
    as_json: bool,
) -> int:
    """Show the logs of the demo's members as one, in the order of time. With --follow JSON is line by line."""
    if not session.demo:
        raise OperationRefused(ELSEWHERE)
    demo = state.load(default_directory())
    chosen = [demo.node(acts.node_number(one)) for one in members] or demo.nodes
    since = datetime.now(UTC) - timedelta(seconds=seconds) if seconds else BEFORE_ALL
    with ExitStack() as open_files:
        try:
            files = {one.name: open_files.enter_context(demo.log_file(one.number).open("rb")) for one in chosen}
        except OSError as error:
            raise NotRunning(f"{error.filename} cannot be read: {error.strerror}") from None
        sources = [Source(name, file) for name, file in files.items()]
        found = (line for line in merged(sources, level) if line.at >= since)
        last = deque(found, lines or (None if seconds else LINES))
        if as_json and not follow:
            echo_json([_document(line) for line in last])
            return 0
        _print(last, as_json)
        with suppress(KeyboardInterrupt):
            pacing = Event()
            while follow and not all(one.is_removed for one in sources):
                pacing.wait(POLL_SECONDS)
                _print(merged(sources, level), as_json)
    return 0


def merged(sources: Iterable[Source], level: str) -> Iterator[Line]:
    shown = {None, *LEVELS[LEVELS.index(level) :]}
    lines = heapq.merge(*(source.read() for source in sources), key=lambda line: line.at)
    return (line for line in lines if line.level in shown)


def _print(lines: Iterable[Line], as_json: bool) -> None:
    if as_json:
        for line in lines:
            echo_json(_document(line), indent=None)
    elif text := "\n".join(f"{short_name(line.member)} | {printable(line.text)}" for line in lines):
        echo(text)


def _document(line: Line) -> dict[str, object]:
    at = None if line.at == BEFORE_ALL else line.at.isoformat()
    return {"at": at, "member": line.member, "level": line.level, "text": printable(line.text)}
