"""What became of every task. It believes nobody: the history is held against what the tasks themselves wrote."""

import json
from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

ENDS = ("succeeded", "failed", "cancelled", "expired")
ONCE, FUNCTION_ONCE, SHARED_ONCE = "once", "function_once", "shared_once"  # the definitions without retries
SHARED = ("shared", "harmless_shared", SHARED_ONCE)  # those whose tasks share a slot
LOST_WORKER = ("its worker was lost", "it was ended before it was done")
Row = Mapping[str, Any]


@dataclass(slots=True)
class Account:
    counts: Counter[str] = field(default_factory=Counter)  # tasks by state, and their runs
    lost: list[str] = field(default_factory=list)
    twice: list[str] = field(default_factory=list)
    unexplained: list[str] = field(default_factory=list)

    @property
    def problems(self) -> list[str]:
        return [*self.lost, *self.twice, *self.unexplained]

    def __str__(self) -> str:
        return f"{len(self.lost)} lost, {len(self.twice)} recorded twice, {len(self.unexplained)} unexplained"


def draw_up(submitted: set[str], tasks: Sequence[Row], history: Iterable[Row], record: str) -> Account:
    """`record` has the lines of the tasks: id, attempt, and `start` or `end`."""
    runs, lines = defaultdict(list), defaultdict(list)
    for task, attempt, what in map(str.split, record.splitlines()):
        runs[task, what].append(int(attempt))
    for line in history:
        lines[line["task"]].append(line)
    found = Account(Counter(row["state"] for row in tasks))
    found.lost += [f"{task} was submitted and is not there" for task in submitted - {row["id"] for row in tasks}]
    for row in tasks:
        task = row["id"]
        found.counts["runs"] += len(runs[task, "start"])
        ends = sum(line["after"] in ENDS for line in lines[task])
        if ends == 0:
            found.lost.append(f"{task} has not ended: it is {row['state']}")
        elif ends > 1:
            found.twice.append(f"{task} has ended {ends} times")
        elif doubt := _doubt(row, lines[task], runs[task, "start"], runs[task, "end"]):
            found.unexplained.append(f"{task} {doubt}")
    return found


def wrong_results(expected: Mapping[str, Row], tasks: Iterable[Row]) -> list[str]:
    """Of the functions that have succeeded: each returns what is `expected` of its id, its id and its attempt."""
    return [
        f"{row['id']} has the result {row['result']!r}"
        for row in tasks
        if row["id"] in expected
        and row["state"] == "succeeded"
        and json.loads(row["result"] or "null") != {**expected[row["id"]], "task": row["id"], "attempt": row["attempt"]}
    ]


def _doubt(task: Row, lines: Sequence[Row], started: Sequence[int], ended: Sequence[int]) -> str:
    """What is wrong with a task that has ended once, or nothing."""
    last = lines[-1]
    if [*(line["before"] for line in lines), task["state"]] != [None, *(line["after"] for line in lines)]:
        return "has a gap in its history"
    is_once = task["definition"] in (ONCE, FUNCTION_ONCE, SHARED_ONCE)
    if is_once and len(started) > 1:
        return f"may run once, and was started {len(started)} times"
    if task["state"] == "succeeded":
        return "" if last["attempt"] in ended else f"was recorded as done by try {last['attempt']}, which never ended"
    is_excused = is_once and last["reason"].startswith(LOST_WORKER)
    return "" if is_excused else f"has {task['state']}: {last['reason']}"
