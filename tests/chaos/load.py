"""Random faults while tasks are submitted and run, on any target; then an account of every task."""

import json
import random
import time
from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from threading import Event

from rmqcluster.base.retry import Retry
from rmqcluster.errors import StoreUnavailable
from rmqcluster.tasks import Tasks
from rmqcluster.tasks.definition import Definition
from rmqcluster.tasks.scheduling.roster import LEASE_SECONDS
from tests.chaos.account import ONCE, SHARED, Account, draw_up, wrong_results

SHORT_SECONDS, LONG_SECONDS = (0.0, 6.0), (LEASE_SECONDS + 3, LEASE_SECONDS + 10)
BETWEEN_SECONDS = 4.0
WAITING_MAX = 500
TOGETHER_MAX = 8  # tasks that share a slot or are idempotent come so many at a time, or they would rarely meet
GOES_ON_TASKS = 20  # that end between two faults
END_SECONDS = 240.0  # for what is left after a fault: a lease, an unclaimed offer, a few retries
DEFINITIONS = (
    Definition("chaos", "record", retries=100, backoff_seconds=0.2),
    Definition(ONCE, "record", retries=0),
    Definition("repeatable", "record", retries=100, backoff_seconds=0.2, idempotent=True),
    Definition("urgent", "record", priority="high", retries=100, backoff_seconds=0.2),
    Definition("idle", "record", priority="low", retries=100, backoff_seconds=0.2),
)
# The program of all of them; each target says how it notes a line.
RECORD = """#!/bin/bash -e
note() {{ {note}; }}
note "$RMQCLUSTER_TASK_ID $RMQCLUSTER_TASK_ATTEMPT start"
sleep "$(cat)"
note "$RMQCLUSTER_TASK_ID $RMQCLUSTER_TASK_ATTEMPT end"
"""
SCHEDULERS = ("scheduler", "scheduler2")
MINE = "submitted_by = 'chaos' and submitted_at >= %s"
Say = Callable[[str], None]


class Load(ABC):
    """The parts of a target are `SCHEDULERS`, its `workers` and `brokers`, postgres and redis."""

    workers: Sequence[str]
    brokers: Sequence[str]
    functions: Sequence[str] = ()  # of `chaos_jobs`, where the target has them

    def __init__(self, database: str, drawn: random.Random, say: Say) -> None:
        self._database, self._drawn, self._say = database, drawn, say
        self._drawn_tasks = random.Random(drawn.random())  # its own, so that a seed always gives the same faults
        self._stopping = Event()
        self.submitted: set[str] = set()
        self.expected: dict[str, dict[str, int]] = {}  # what functions have to return
        self.unknown = 0  # submissions without an answer
        with self._tasks() as one:
            one.apply(DEFINITIONS)
            self._began = one.now()

    @abstractmethod
    def kill(self, parts: Sequence[str], seconds: float) -> None:
        """SIGKILL; they are started again, at the latest after so long."""

    @abstractmethod
    def hang(self, parts: Sequence[str], seconds: float) -> None:
        """Stop all their processes for so long."""

    @abstractmethod
    def await_whole(self) -> None:
        """Until all parts are back."""

    @abstractmethod
    def record(self) -> str:
        """What the tasks have noted."""

    def _tasks(self) -> Tasks:
        return Tasks(self._database, by="chaos")

    def run(self, seconds: float) -> int:
        """Submit tasks and strike for so long; the exit code."""
        with ThreadPoolExecutor(1) as pool:
            submitting = pool.submit(self.submit, float("inf"))
            try:
                went_on = self._strike_for(seconds)
            finally:
                self._stopping.set()
        submitting.result()
        self.await_ends()
        account = self.account()
        self._say(f"{len(self.submitted)} tasks submitted, {self.unknown} submissions without an answer")
        self._say(f"{len(self.expected)} of them functions, whose results are checked")
        self._say(", ".join(f"{count} {state}" for state, count in sorted(account.counts.items())))
        self._say("\n  ".join([str(account), *account.problems[:20]]))
        return 0 if went_on and not account.problems else 1

    def submit(self, seconds: float) -> None:
        """As many as the workers get done."""
        waiting = "select count(*) as count from task where state = 'waiting'"
        ends_at, drawn, counts_at = time.monotonic() + seconds, self._drawn_tasks, 0

        def goes_on(pause_seconds: float) -> bool:
            return not self._stopping.wait(pause_seconds) and time.monotonic() < ends_at

        while goes_on(0):
            try:
                with self._tasks() as one:
                    while goes_on(drawn.uniform(0, 0.04)):
                        if len(self.submitted) >= counts_at:
                            if one.rows(waiting)[0]["count"] > WAITING_MAX:
                                time.sleep(1)
                                continue
                            counts_at = len(self.submitted) + 100
                        length = drawn.choice(("0",) * 18 + ("0.1", "1"))
                        name = drawn.choice([*(definition.name for definition in DEFINITIONS), *self.functions])
                        for _ in range(drawn.randint(1, TOGETHER_MAX) if name in (*SHARED, "harmless") else 1):
                            self._submit_one(one, name, length)
            except StoreUnavailable:
                self.unknown += 1
                time.sleep(0.2)

    def _submit_one(self, client: Tasks, name: str, length: str) -> None:
        if name in self.functions:
            number = self._drawn_tasks.randrange(10**9)
            task = client.submit(name, json.dumps({"seconds": float(length), "number": number}))
            self.expected[task] = {"square": number**2}
        else:
            task = client.submit(name, length)
        self.submitted.add(task)

    def _strike_for(self, seconds: float) -> bool:
        """Did the work go on after each fault?"""
        ends_at, left, struck = time.monotonic() + seconds, [], Counter[str]()
        while time.monotonic() < ends_at:
            left = left or self._faults()
            act, parts, away_seconds = left.pop()
            self._say(f"{len(self.submitted):>7} submitted  {act.__name__} {', '.join(parts)} ({away_seconds:.0f} s)")
            act(parts, away_seconds)
            struck[act.__name__] += 1
            self.await_whole()
            if not self._work_goes_on():
                self._say(f"MISSED the work did not go on within {END_SECONDS:g} s")
                return False
            time.sleep(self._drawn.uniform(0, BETWEEN_SECONDS))
        self._say(f"{struck['kill']} kills, {struck['hang']} hangs")
        return True

    def _faults(self) -> list[tuple[Callable[[Sequence[str], float], None], Sequence[str], float]]:
        """Each once, in a random order: killed, hung briefly, and hung past every lease."""
        drawn, found = self._drawn, []
        any_seconds = SHORT_SECONDS[0], LONG_SECONDS[1]
        for act, span in ((self.kill, any_seconds), (self.hang, SHORT_SECONDS), (self.hang, LONG_SECONDS)):
            others = [drawn.choice(self.workers), drawn.choice(self.brokers), "postgres", "redis"]
            of_a_host = [drawn.choice(SCHEDULERS), *others]
            groups = [*([part] for part in (*SCHEDULERS, *others)), SCHEDULERS, of_a_host]
            found += [(act, parts, drawn.uniform(*span)) for parts in groups]
        return drawn.sample(found, len(found))

    def _count(self, condition: str) -> int:
        """Of this load's tasks, as soon as PostgreSQL answers."""

        def ask() -> int:
            with self._tasks() as one:
                return one.rows(f"select count(*) from task where {MINE} and {condition}", (self._began,))[0]["count"]

        return Retry(END_SECONDS, 0.5, (StoreUnavailable,)).call(ask)

    def _work_goes_on(self) -> bool:
        wanted = self._count("state = 'succeeded'") + GOES_ON_TASKS
        return Retry(END_SECONDS, 0.5).until(lambda: self._count("state = 'succeeded'") >= wanted)

    def await_ends(self, seconds: float = END_SECONDS) -> None:
        """What has not ended by then is lost in the account."""
        Retry(seconds, 0.5).until(lambda: not self._count("finished_at is null"))

    def account(self) -> Account:
        with self._tasks() as one:
            tasks = one.rows(f"select id, definition, state, attempt, result from task where {MINE}", (self._began,))
            query = f"select h.* from history h join task t on t.id = task where {MINE} order by h.number"
            found = draw_up(self.submitted, tasks, one.rows(query, (self._began,)), self.record())
        found.unexplained += wrong_results(self.expected, tasks)
        return found
