"""Prints output, with colours, fitted tables, a spinner or a full screen if it goes to a terminal.

Otherwise, output is plain text that scripts can read. NO_COLOR turns off all of these but the full screen. rich is
imported only when it is needed. A `Part` is either text, or the rows of a table with its headings first.
"""

import json
import math
import os
import shutil
import signal
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from threading import Event
from typing import TYPE_CHECKING, TextIO

import click

from rmqcluster.base.text import Say
from rmqcluster.base.wrapping import wrapped
from rmqcluster.cluster.status.format import aligned
from rmqcluster.errors import ExitCode

if TYPE_CHECKING:
    from rmqcluster.cli.drawing import Part

ECHO_SECONDS = 0.5  # a signal within this time of another is the same request to end


def echo(*parts: "Part") -> None:
    """Print texts and tables below each other on standard output."""
    if _has_colours(sys.stdout):
        from rmqcluster.cli import drawing

        drawing.show(parts)
    else:
        _echo_plain(parts)


def say(text: str, *, err: bool = False) -> None:
    """Print text on standard output, with colours on a terminal. With `err`, print it plain on standard error."""
    if err:
        click.echo(text, err=True)
    else:
        echo(text)


def fitted(screen: str) -> str:
    """Wrap prose at the terminal's width, unless NO_COLOR is set.

    In a pipe each sentence stays on one line, so that grep finds it.
    """
    return wrapped(screen, shutil.get_terminal_size().columns) if _has_colours(sys.stdout) else screen


def _echo_plain(parts: Sequence["Part"]) -> None:
    click.echo("\n".join(part if isinstance(part, str) else "\n".join(aligned(part)) for part in parts))


@contextmanager
def waiting_for(what: str, say: Say) -> Iterator[Say]:
    """Show a spinner with "waiting for `what`" and the elapsed time, if standard error is a terminal with colours.

    Yields a version of `say` that prints above the spinner. Use it for all output while the context lasts.
    """
    if not _has_colours(sys.stderr):
        yield say
        return
    from rmqcluster.cli import animation

    with ended_in_order(), animation.waiting_line(what) as spinner:

        def say_above(text: str) -> None:
            spinner.stop()
            say(text)
            spinner.start()

        yield say_above


def watch(refresh: Callable[[], tuple[int, Sequence["Part"]]], seconds: float, *, full_screen: bool = True) -> int:
    """Show the output of `refresh` every `seconds`, until Ctrl-C, or until q on a full screen.

    `refresh` returns an exit code and the parts to show. Its last exit code is returned.
    """
    code, parts = refresh()
    pacing = Event()
    with suppress(KeyboardInterrupt), _screen(seconds, full_screen) as show:
        while True:
            show(parts)
            pacing.wait(seconds)
            code, parts = refresh()
    return code


@contextmanager
def _screen(seconds: float, wanted: bool) -> Iterator[Callable[[Sequence["Part"]], None]]:
    """Yield a function that shows parts: on a full screen if that is `wanted` and possible, or else as plain text."""
    if not (wanted and is_terminal(sys.stdout)):
        yield _echo_plain
        return
    from rmqcluster.cli import animation

    with ended_in_order(), animation.full_screen(seconds) as show:
        yield show


@contextmanager
def ended_in_order() -> Iterator[None]:
    """Make SIGTERM and SIGHUP raise SystemExit while the context lasts.

    As after Ctrl-C, `finally` blocks then clean up what was begun, and restore the terminal. A signal that closely
    follows another is dropped, or it would end that clean-up: a wrapper such as `timeout` passes on a signal that the
    whole process group has got already.
    """
    raised_at = -math.inf

    def raise_exit(number: int, _: object) -> None:
        nonlocal raised_at
        if time.monotonic() - raised_at > ECHO_SECONDS:
            raised_at = time.monotonic()
            raise KeyboardInterrupt if number == signal.SIGINT else SystemExit(128 + number)

    saved_handlers = {number: signal.getsignal(number) for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)}
    # Only default handlers are replaced, so that a signal that nohup ignores stays ignored.
    defaults = (signal.SIG_DFL, signal.default_int_handler)
    changed = [signal_number for signal_number, handler in saved_handlers.items() if handler in defaults]
    for signal_number in changed:
        signal.signal(signal_number, raise_exit)
    try:
        yield
    finally:
        for signal_number in changed:
            signal.signal(signal_number, saved_handlers[signal_number])


def is_terminal(stream: TextIO) -> bool:
    """Tell whether the stream is a terminal that can move its cursor."""
    return stream.isatty() and os.environ.get("TERM") != "dumb"


def _has_colours(stream: TextIO) -> bool:
    return is_terminal(stream) and not os.environ.get("NO_COLOR")


def echo_json(document: object, *, indent: int | None = 2) -> None:
    click.echo(json.dumps(document, indent=indent))


def echo_result(as_json: bool, document: object, text: str) -> int:
    """Print a command's result, as the JSON `document` or as `text`, and return the exit code for success."""
    echo_json(document) if as_json else click.echo(text)
    return int(ExitCode.OK)


def warn(*lines: str) -> None:
    """Print these lines on standard error."""
    say("\n".join(lines), err=True)
