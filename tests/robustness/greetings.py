"""Tasks that an application submits through a change, and the account of them."""

from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from threading import Event

from rmqcluster.errors import StoreUnavailable
from rmqcluster.tasks import Tasks
from tests.chaos.account import ENDS
from tests.support.common import PATIENCE_SECONDS, wait_until

BETWEEN_SECONDS = 1.5
TIMES_ENDED = """
    select id, (select count(*) from history h where h.task = task.id and h.after::text = any(%s)) as ends from task"""


class Greetings:
    """`application()` and `operator()` give URLs of the database. They are asked again, since changes alter them."""

    def __init__(self, application: Callable[[], str], operator: Callable[[], str]) -> None:
        self._application, self._operator = application, operator
        self.submitted: list[str] = []  # each greets its position here
        self._revoked: set[str] = set()

    @contextmanager
    def submitting(self) -> Iterator[None]:
        """Afterwards every task so far has succeeded, once and with its own result, and there is no other."""
        stop = Event()
        with ThreadPoolExecutor(1) as pool:
            submitter = pool.submit(self._submit, stop)
            try:
                self.await_more()
                yield
                self.await_more()
            finally:
                stop.set()
                submitter.result()
        self._settle()

    def await_more(self) -> str:
        """The id of a task whose submission began after this call."""
        position = len(self.submitted) + 1
        wait_until(lambda: len(self.submitted) > position, PATIENCE_SECONDS, "tasks are submitted")
        return self.submitted[position]

    @contextmanager
    def until_restored(self) -> Iterator[None]:
        """For a block from a backup to its restore: the tasks that are submitted in between may be gone."""
        first = len(self.submitted)
        yield
        last = self.submitted.index(self.await_more())
        self._revoked |= set(self.submitted[first:last])

    def _submit(self, stop: Event) -> None:
        """A submission without an answer is repeated under its key."""
        while not stop.wait(BETWEEN_SECONDS):
            with suppress(StoreUnavailable), Tasks(self._application()) as tasks:
                while not stop.wait(BETWEEN_SECONDS):
                    number = len(self.submitted)
                    self.submitted.append(tasks.submit("hello", str(number), key=f"greeting-{number}"))

    def _settle(self) -> None:
        with Tasks(self._operator(), by="test") as tasks:
            stored = {row["id"] for row in tasks.rows("select id from task")}
            assert set(self.submitted) - self._revoked <= stored, "tasks are lost"
            assert stored <= set(self.submitted), "tasks are there that nobody submitted"
            numbers = {task: number for number, task in enumerate(self.submitted) if task in stored}
            for task, greeting in zip(numbers, tasks.gather(numbers, PATIENCE_SECONDS), strict=True):
                assert greeting.startswith(b"Hello, %d!" % numbers[task])
            assert [row for row in tasks.rows(TIMES_ENDED, (list(ENDS),)) if row["ends"] != 1] == []
        print(f"{len(stored)} tasks have succeeded so far")
