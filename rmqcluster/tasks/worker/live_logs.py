"""Carries the logs of running tasks from the slots' processes to the worker, and on into its reports."""

from collections.abc import Callable, Container
from contextlib import suppress
from multiprocessing.connection import Connection
from threading import Lock

from rmqcluster.tasks.protocol.messages import LOG_SECONDS, LOGS_MAX, Result, RunLog, Ticket, decode, encode
from rmqcluster.tasks.worker.masking import Masker
from rmqcluster.tasks.worker.runs import LOG_CHARACTERS

LOG = b"l"  # the first byte of a slot's message that is a log, not a result
AGAIN_SECONDS = 20.0  # An unchanged log is reported again after this long, because a report may be lost.
REPORT_CHARACTERS = 4 * LOG_CHARACTERS  # A report takes no further log once it has this many characters.


class LogSender:
    """Sends the log of one run from its slot to the worker. A run that ends within `LOG_SECONDS` sends nothing."""

    def __init__(self, worker: Connection, ticket: Ticket, now: float) -> None:
        self._worker = worker
        self._ticket = ticket
        self._began = now
        self._due_at = now + LOG_SECONDS
        self._sent_hash = hash(b"")

    def send_if_due(self, written: Callable[[], bytes], masker: Masker, now: float) -> None:
        """Send the masked end of the log, if it is time to and the log has changed. `written` returns the log so
        far.
        """
        if now < self._due_at:
            return
        self._due_at = now + LOG_SECONDS
        data = written()
        if hash(data) != self._sent_hash:
            self._sent_hash = hash(data)
            text = masker.clean_unfinished(data)[-LOG_CHARACTERS:]
            with suppress(ConnectionError):  # The slot's next read will notice that the worker has gone.
                self._worker.send_bytes(LOG + encode(RunLog(self._ticket, now - self._began, text)))


class LiveLogs:
    """The newest log of each running task, kept in the worker. Thread-safe."""

    def __init__(self) -> None:
        self._lock = Lock()
        # Each log with the time at which it is due. Reporting a log moves it to the end.
        self._logs: dict[Ticket, tuple[RunLog, float]] = {}

    def receive_result(self, slot: Connection) -> Result:
        """Wait for a slot's next result, and keep the logs that arrive before it.

        Raises EOFError or OSError if the connection ends.
        """
        while (message := slot.recv_bytes()).startswith(LOG):
            log = decode(RunLog.kind, message.removeprefix(LOG))
            assert isinstance(log, RunLog)
            self.keep(log)
        result = decode(Result.kind, message)
        assert isinstance(result, Result)
        return result

    def keep(self, log: RunLog) -> None:
        """Replace the task's log, and make it due at once."""
        with self._lock:
            self._logs[log.ticket] = log, 0.0

    def take(self, running: Container[Ticket], now: float) -> tuple[RunLog, ...]:
        """Return the logs for the next report, and forget those of tasks that are no longer `running`.

        If the logs that are due do not all fit, they take turns.
        """
        taken = list[RunLog]()
        characters = 0
        with self._lock:
            for ticket, (log, due_at) in list(self._logs.items()):
                if ticket not in running:
                    del self._logs[ticket]
                elif now >= due_at and characters < REPORT_CHARACTERS and len(taken) < LOGS_MAX:
                    del self._logs[ticket]
                    self._logs[ticket] = (log, now + AGAIN_SECONDS)
                    characters += len(log.log)
                    taken.append(log)
        return tuple(taken)
