"""The two kinds of worker thread in a supervisor: one repeats a step, and the other runs a long action."""

import threading
from collections.abc import Callable

from rmqcluster.base.process.reserve import Reserve
from rmqcluster.supervisor.agent.journal import Journal

AFTER_BUG_SECONDS = 1.0
# Each `Stepper` keeps enough file descriptors for a new connection, so that heartbeats continue even if this process
# has used up all others.
RESERVED_DESCRIPTORS = 3


class Stepper:
    """A thread that calls `step` again and again. Each call returns the seconds to wait before the next one.

    A step handles all expected errors itself. Anything else is a bug: it is logged, and the step is retried after a
    pause, so that no bug ends a thread such as the heartbeat's.
    """

    def __init__(self, name: str, step: Callable[[], float], journal: Journal) -> None:
        self._name = name
        self._step = step
        self._journal = journal
        self._due = threading.Event()
        self._stopping = False
        self._thread: threading.Thread | None = None

    def start(self) -> None:
        """Start the thread, unless it is running or was stopped."""
        if self._stopping or (self._thread is not None and self._thread.is_alive()):
            return
        self._thread = threading.Thread(target=self._repeat, name=self._name, daemon=True)
        self._thread.start()

    def wake(self) -> None:
        """Make the next step due now."""
        self._due.set()

    def stop(self, seconds: float) -> None:
        """Ask the thread to end, and wait at most `seconds` for it. If its step hangs, it ends with the process."""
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
    """Runs slow actions one at a time, each in a new thread, and calls `on_end` after each."""

    def __init__(self, on_end: Callable[[], None], journal: Journal) -> None:
        self._on_end = on_end
        self._journal = journal
        self._busy: str | None = None

    @property
    def busy(self) -> str | None:
        """The name of the action that is running, or None."""
        return self._busy

    def run(self, name: str, act: Callable[[], None]) -> None:
        """Start `act` in a new thread. Only the loop calls this, and only after checking that nothing is `busy`."""
        assert self._busy is None, "one long action at a time"
        self._busy = name

        def run_and_finish() -> None:
            try:
                act()
            except Exception as error:
                self._journal.bug(name, error)
            finally:
                self._busy = None
                self._on_end()

        try:
            threading.Thread(target=run_and_finish, name=f"long-{name}", daemon=True).start()
        except RuntimeError:  # the system cannot start another thread
            self._busy = None
            raise
