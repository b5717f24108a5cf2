"""What people see on a terminal and nobody else: colours, tables that fit, what is waited for, a full screen.

Elsewhere, and with NO_COLOR, all output is plain text that scripts can read. rich is loaded only when it draws.
"""

import os
import shutil
import signal
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from threading import Event
from typing import TYPE_CHECKING, TextIO

import click

from rmqcluster.base.text import Say
from rmqcluster.base.wrapping import wrapped
from rmqcluster.cluster.status.format import aligned

if TYPE_CHECKING:
    from rmqcluster.cli.drawing import Part


def echo(*parts: "Part") -> None:
    """Print these below each other."""
    if _has_colours(sys.stdout):
        from rmqcluster.cli import drawing

        drawing.show(parts)
    else:
        _echo_plain(parts)


def say(text: str, *, err: bool = False) -> None:
    if err:
        click.echo(text, err=True)
    else:
        echo(text)


def fitted(screen: str) -> str:
    """Wrap prose at the terminal's width. In a pipe each sentence stays on one line, so that grep finds it."""
    return wrapped(screen, shutil.get_terminal_size().columns) if _has_colours(sys.stdout) else screen


def _echo_plain(parts: Sequence["Part"]) -> None:
    click.echo("\n".join(part if isinstance(part, str) else "\n".join(aligned(part)) for part in parts))


@contextmanager
def waiting_for(what: str, say: Say) -> Iterator[Say]:
    """On a terminal, show `what` is waited for and how long already, below everything that was said.

    Yields `say`, which must be used for whatever is printed in the meantime.
    """
    if not _has_colours(sys.stderr):
        yield say
        return
    from rmqcluster.cli import animation

    with ended_in_order(), animation.waiting_line(what) as line:

        def say_above(text: str) -> None:
            line.stop()
            say(text)
            line.start()

        yield say_above


def watch(refresh: Callable[[], tuple[int, Sequence["Part"]]], seconds: float, *, full_screen: bool = True) -> int:
    """Show the result of `refresh` every `seconds` until Ctrl-C, or q on a full screen; returns its last exit code."""
    code, found = refresh()
    pacing = Event()
    with suppress(KeyboardInterrupt), _screen(seconds, full_screen) as show:
        while True:
            show(found)
            pacing.wait(seconds)
            code, found = refresh()
    return code


@contextmanager
def _screen(seconds: float, wanted: bool) -> Iterator[Callable[[Sequence["Part"]], None]]:
    if not (wanted and is_terminal(sys.stdout)):
        yield _echo_plain
        return
    from rmqcluster.cli import animation

    with ended_in_order(), animation.full_screen(seconds) as show:
        yield show


@contextmanager
def ended_in_order() -> Iterator[None]:
    """Treat SIGTERM and a closed terminal like Ctrl-C: what was begun is cleaned up, and the terminal restored."""

    def leave(number: int, _: object) -> None:
        raise SystemExit(128 + number)

    before = {one: signal.getsignal(one) for one in (signal.SIGTERM, signal.SIGHUP)}
    changed = [one for one, handler in before.items() if handler is signal.SIG_DFL]  # keep signals that nohup ignores
    for one in changed:
        signal.signal(one, leave)
    try:
        yield
    finally:
        for one in changed:
            signal.signal(one, before[one])


def is_terminal(stream: TextIO) -> bool:
    return stream.isatty() and os.environ.get("TERM") != "dumb"


def _has_colours(stream: TextIO) -> bool:
    return is_terminal(stream) and not os.environ.get("NO_COLOR")
