"""A scheduler's term, in which it offers tasks to workers."""

from dataclasses import replace
from unittest.mock import Mock

from rmqcluster.tasks.definition import Definition
from rmqcluster.tasks.model import State, Task
from rmqcluster.tasks.protocol.messages import (
    WorkerReport,
)
from rmqcluster.tasks.scheduling.leader import Dispatch, Heard, Leader, TaskStore

RESIZE = Definition("resize", function="shop:resize", secrets=("key",))
WAITING = Task("id", "resize", "small", "normal", 3, 5.0, needs=RESIZE.needs)


def report(worker, address=None, **changes):
    able = WorkerReport(worker, worker, "small", 1, (), (), 0.0, "", "scheduler", ("shop:resize",), ("key",))
    return Heard(replace(able, **changes), "account", address or worker)


class Term:
    def __init__(self, *waiting, offered=()):
        self.tasks = {one.id: one for one in (*waiting, *offered)}
        self.store = Mock(TaskStore, offered=lambda: offered, endings=list, definitions=lambda: {"resize": RESIZE})
        self.store.waiting = lambda *_: [one for one in self.tasks.values() if one.state is State.WAITING]
        self.store.commit = lambda changes, _: self.tasks.update({one.task.id: one.task for one in changes})
        self.leader = Leader(self.store, "scheduler", 0.0)
        self.work = self.leader.work

    def offers(self, heard, now):
        return [(act.to, act.task.attempt) for act in self.work(heard, now) if isinstance(act, Dispatch)]
