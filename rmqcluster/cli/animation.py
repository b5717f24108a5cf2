"""Terminal output that is redrawn: a spinner that says what is being waited for, and a full-screen display.

`terminal.py` imports this only when the output is a terminal, because importing rich is slow.
"""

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

KEY_SECONDS = 0.2  # how often the thread that reads the keyboard checks whether it should stop
DRAWN_PER_SECOND = 2  # this is also how quickly the screen adapts to a resized terminal


def waiting_line(what: str) -> Progress:
    """Return a context manager that shows a spinner, "waiting for `what`" and the elapsed time on standard error.

    The line is erased when the context ends.
    """
    description = TextColumn("{task.description}", markup=False, table_column=Column(no_wrap=True, overflow="crop"))
    line = Progress(
        SpinnerColumn("line"),
        description,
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
    """Take over the whole terminal, and yield a function that replaces what it shows.

    `seconds` is the expected time between two replacements. If the content gets older than twice that, the first line
    warns that it is stale.
    """
    console = Console(highlight=False)
    shown_parts = list[Part]()
    shown_at = time.monotonic()

    def draw() -> Group:
        age = time.monotonic() - shown_at
        header = Text("q: end", "dim")
        if age > 2 * seconds:
            header.append(f"  NO ANSWER for {age - seconds:.0f} s; this is what was there before", "bold red")
        body = Group(*(drawn(part, console.width) for part in shown_parts))
        hidden_lines = 1 + len(console.render_lines(body)) - console.height
        if hidden_lines > 0:
            header.append(f"  {hidden_lines} more lines do not fit here", "bold")
        return Group(header, body)

    def replace(parts: Sequence[Part]) -> None:
        nonlocal shown_at
        shown_parts[:], shown_at = parts, time.monotonic()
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
    """Make the key q act like Ctrl-C while the context lasts.

    Ctrl-Z is disabled meanwhile, because the shell would get the terminal back without echo or line editing.
    """
    if not sys.stdin.isatty():
        yield
        return
    keyboard = sys.stdin.fileno()
    finished = threading.Event()
    saved_attributes = termios.tcgetattr(keyboard)

    def listen() -> None:
        while not finished.is_set():
            if select.select([keyboard], [], [], KEY_SECONDS)[0] and os.read(keyboard, 1) == b"q":
                signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGINT)
                return

    listener = threading.Thread(target=listen, name="keys", daemon=True)
    # The parent process may have left SIGINT ignored.
    saved_handler = signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        tty.setcbreak(keyboard)
        attributes = termios.tcgetattr(keyboard)
        attributes[6][termios.VSUSP] = b"\0"  # item 6 is the list of control characters
        termios.tcsetattr(keyboard, termios.TCSANOW, attributes)
        listener.start()
        yield
    finally:
        finished.set()
        termios.tcsetattr(keyboard, termios.TCSAFLUSH, saved_attributes)
        signal.signal(signal.SIGINT, saved_handler)
