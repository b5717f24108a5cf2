"""What moves on a terminal: the line that says what is waited for, and a full screen."""

import os
import select
import signal
import sys
import termios
import threading
import time
import tty
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager

from rich.console import Console, Group
from rich.live import Live
from rich.progress import Progress, SpinnerColumn, TextColumn, TimeElapsedColumn
from rich.table import Column
from rich.text import Text

from rmqcluster.cli.drawing import Part, drawn

KEY_SECONDS = 0.2
DRAWN_PER_SECOND = 2  # so soon it follows a changed size, too


def waiting_line(what: str) -> Progress:
    """To be entered: one line at the bottom that moves, and is gone afterwards."""
    words = TextColumn("{task.description}", markup=False, table_column=Column(no_wrap=True, overflow="crop"))
    line = Progress(
        SpinnerColumn("line"),
        words,
        TimeElapsedColumn(),
        console=Console(stderr=True),
        transient=True,
        redirect_stdout=False,
        redirect_stderr=False,
    )
    line.add_task(f"waiting for {what}", total=None)
    return line


@contextmanager
def full_screen(seconds: float) -> Iterator[Callable[[Sequence[Part]], None]]:
    """Yields what replaces the content. If nothing does for longer than these seconds, the first line says so."""
    console, shown, shown_at = Console(highlight=False), list[Part](), time.monotonic()

    def draw() -> Group:
        age = time.monotonic() - shown_at
        first = Text("q: end", "dim")
        if age > 2 * seconds:
            first.append(f"  NO ANSWER for {age - seconds:.0f} s; this is what was there before", "bold red")
        below = Group(*(drawn(part, console.width) for part in shown))
        hidden = 1 + len(console.render_lines(below)) - console.height
        if hidden > 0:
            first.append(f"  {hidden} more lines do not fit here", "bold")
        return Group(first, below)

    def replace(parts: Sequence[Part]) -> None:
        nonlocal shown_at
        shown[:], shown_at = parts, time.monotonic()
        live.refresh()

    live = Live(
        get_renderable=draw,
        console=console,
        screen=True,
        refresh_per_second=DRAWN_PER_SECOND,
        redirect_stdout=False,
        redirect_stderr=False,
    )
    with _q_ends(), live:
        yield replace


@contextmanager
def _q_ends() -> Iterator[None]:
    """The key does what Ctrl-C does. Ctrl-Z does nothing: the shell would get a terminal in this state."""
    if not sys.stdin.isatty():
        yield
        return
    keyboard, over = sys.stdin.fileno(), threading.Event()
    before = termios.tcgetattr(keyboard)

    def listen() -> None:
        while not over.is_set():
            if select.select([keyboard], [], [], KEY_SECONDS)[0] and os.read(keyboard, 1) == b"q":
                signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGINT)
                return

    listener = threading.Thread(target=listen, name="keys", daemon=True)
    handler = signal.signal(signal.SIGINT, signal.default_int_handler)  # a parent may have left it ignored
    try:
        tty.setcbreak(keyboard)
        now = termios.tcgetattr(keyboard)
        now[6][termios.VSUSP] = b"\0"
        termios.tcsetattr(keyboard, termios.TCSANOW, now)
        listener.start()
        yield
    finally:
        over.set()
        termios.tcsetattr(keyboard, termios.TCSAFLUSH, before)
        signal.signal(signal.SIGINT, handler)
