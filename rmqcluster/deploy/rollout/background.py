"""Renews something that would expire, such as a lock or a note in the status, while the main thread is busy."""

import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress

from rmqcluster.errors import RmqclusterError

JOIN_SECONDS = 10.0


@contextmanager
def repeating(seconds: float, renew: Callable[[], object]) -> Iterator[None]:
    """Call `renew` in a background thread, at intervals of `seconds`, until the `with` block ends.

    An RmqclusterError from `renew` is ignored, and the next call is made as usual.
    """
    ended = threading.Event()

    def renew_until_ended() -> None:
        while not ended.wait(seconds):
            with suppress(RmqclusterError):
                renew()

    thread = threading.Thread(target=renew_until_ended, name="renewal", daemon=True)
    thread.start()
    try:
        yield
    finally:
        ended.set()
        thread.join(JOIN_SECONDS)
