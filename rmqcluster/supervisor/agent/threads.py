"""The few threads of a supervisor. Each repeats one step, or runs one long action; none decides anything."""

import threading
from collections.abc import Callable

from rmqcluster.base.process.reserve import Reserve
from rmqcluster.supervisor.agent.journal import Journal

AFTER_BUG_SECONDS = 1.0
RESERVED_DESCRIPTORS = 3  # for a new connection: heartbeats continue even if this process has used up all others


class Stepper:
    """Repeats `step`, which returns the seconds until it is due again, until it is stopped.

    A step handles all expected errors itself. Anything else is a bug: it is reported, and the step is retried
    after a pause, so that a mistake elsewhere does not stop the heartbeat.
    """

    def __init__(self, name: str, step: Callable[[], float], journal: Journal) -> None:
        self._name, self._step, self._journal = name, step, journal
        self._due = threading.Event()
        self._stopping = False
        self._thread: threading.Thread | None = None

    def start(self) -> None:
        """Start the thread unless it is alive."""
        if self._stopping or (self._thread is not None and self._thread.is_alive()):
            return
        self._thread = threading.Thread(target=self._repeat, name=self._name, daemon=True)
        self._thread.start()

    def wake(self) -> None:
        """Make the next step due now."""
        self._due.set()

    def stop(self, seconds: float) -> None:
        """Request the end and wait at most `seconds`; a hanging call ends with the process."""
        self._stopping = True
        self._due.set()
        if self._thread is not None:
            self._thread.join(seconds)

    def _repeat(self) -> None:
        reserve = Reserve(RESERVED_DESCRIPTORS)
        while not self._stopping:
            try:
                with reserve.lent():
                    pause = self._step()
            except Exception as error:
                self._journal.bug(f"the worker {self._name}", error)
                pause = AFTER_BUG_SECONDS
            self._due.wait(max(0.0, pause))
            self._due.clear()
        reserve.close()


class LongActRunner:
    """At most one long action at a time, each in its own thread."""

    def __init__(self, on_end: Callable[[], None], journal: Journal) -> None:
        self._on_end, self._journal = on_end, journal
        self._busy: str | None = None

    @property
    def busy(self) -> str | None:
        return self._busy

    def run(self, name: str, act: Callable[[], None]) -> None:
        """Start `act`. The caller has checked that nothing is busy; the loop is the only caller."""
        assert self._busy is None, "one long action at a time"
        self._busy = name

        def do() -> None:
            try:
                act()
            except Exception as error:
                self._journal.bug(name, error)
            finally:
                self._busy = None
                self._on_end()

        try:
            threading.Thread(target=do, name=f"long-{name}", daemon=True).start()
        except RuntimeError:  # no thread is left
            self._busy = None
            raise
