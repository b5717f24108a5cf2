"""How the log of a task that still runs gets from its slot into the worker's reports."""

from collections.abc import Callable, Container
from contextlib import suppress
from multiprocessing.connection import Connection
from threading import Lock

from rmqcluster.tasks.protocol.messages import LOG_SECONDS, LOGS_MAX, Result, RunLog, Ticket, decode, encode
from rmqcluster.tasks.worker.masking import Masker
from rmqcluster.tasks.worker.runs import LOG_CHARACTERS

LOG = b"l"  # before a slot's message that is no result
AGAIN_SECONDS = 20.0  # until an unchanged log is reported again: a report may be lost
REPORT_CHARACTERS = 4 * LOG_CHARACTERS  # a report takes no further log once it has so many


class LogSender:
    """In the slot, for one run. One that ends within `LOG_SECONDS` sends nothing."""

    def __init__(self, worker: Connection, ticket: Ticket, now: float) -> None:
        self._worker, self._ticket, self._began = worker, ticket, now
        self._due_at, self._sent = now + LOG_SECONDS, hash(b"")

    def send_if_due(self, written: Callable[[], bytes], masker: Masker, now: float) -> None:
        if now < self._due_at:
            return
        self._due_at, data = now + LOG_SECONDS, written()
        if hash(data) != self._sent:
            self._sent = hash(data)
            text = masker.clean_unfinished(data)[-LOG_CHARACTERS:]
            with suppress(ConnectionError):  # the next read says that the worker has gone
                self._worker.send_bytes(LOG + encode(RunLog(self._ticket, now - self._began, text)))


class LiveLogs:
    """In the worker: the newest log of each running task. Safe across threads."""

    def __init__(self) -> None:
        self._lock = Lock()
        self._logs: dict[Ticket, tuple[RunLog, float]] = {}  # and when it is due; the last one reported is last

    def receive_result(self, slot: Connection) -> Result:
        """Keeps the logs that come before it. Raises EOFError and OSError."""
        while (given := slot.recv_bytes()).startswith(LOG):
            log = decode(RunLog.kind, given.removeprefix(LOG))
            assert isinstance(log, RunLog)
            self.keep(log)
        result = decode(Result.kind, given)
        assert isinstance(result, Result)
        return result

    def keep(self, log: RunLog) -> None:
        with self._lock:
            self._logs[log.ticket] = log, 0.0

    def take(self, running: Container[Ticket], now: float) -> tuple[RunLog, ...]:
        """For one report. If they do not all fit, they take turns."""
        taken, characters = list[RunLog](), 0
        with self._lock:
            for ticket, (log, due_at) in list(self._logs.items()):
                if ticket not in running:
                    del self._logs[ticket]
                elif now >= due_at and characters < REPORT_CHARACTERS and len(taken) < LOGS_MAX:
                    del self._logs[ticket]
                    self._logs[ticket], characters = (log, now + AGAIN_SECONDS), characters + len(log.log)
                    taken.append(log)
        return tuple(taken)
