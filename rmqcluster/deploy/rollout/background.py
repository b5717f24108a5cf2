"""Keeps something alive while the main thread is busy."""

import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress

from rmqcluster.errors import RmqclusterError

JOIN_SECONDS = 10.0


@contextmanager
def repeating(seconds: float, renew: Callable[[], object]) -> Iterator[None]:
    """Call `renew` at this interval. An expected error only skips one turn."""
    ended = threading.Event()

    def keep() -> None:
        while not ended.wait(seconds):
            with suppress(RmqclusterError):
                renew()

    thread = threading.Thread(target=keep, name="renewal", daemon=True)
    thread.start()
    try:
        yield
    finally:
        ended.set()
        thread.join(JOIN_SECONDS)
