"""A scheduler's term, in which a task is tried several times."""

import time

from rmqcluster.tasks.protocol.messages import Offer, WorkerReport, decode, encode
from rmqcluster.tasks.scheduling.leader import Dispatch, Heard, Leader
from rmqcluster.tasks.scheduling.scheduler import _offer_of
from rmqcluster.tasks.worker.worker import ABILITIES
from tests.support.application_rig import SECONDS
from tests.support.common import wait_until

FUNCTION = "shared_jobs:third_time"
REPORT = WorkerReport("me", "me", "small", 1, (), (), 0.0, "", "scheduler", (FUNCTION,), abilities=ABILITIES)


class Term:
    def __init__(self, store):
        self._store, self._leader = store, Leader(store, "scheduler", time.monotonic())

    def hear(self, message):
        return self._leader.work([Heard(message, "account", "address")], time.monotonic(), [], True)

    def next_offer(self):
        [act] = wait_until(lambda: [act for act in self.hear(REPORT) if isinstance(act, Dispatch)], SECONDS, "an offer")
        task = act.task
        offer = _offer_of(task, self._store.definition(task.name), *self._store.inputs([task.id])[task.id])
        return decode(Offer.kind, encode(offer))
