"""Runs several tasks in one shared slot."""

import json
import queue
import shutil
from contextlib import chdir
from itertools import count

from rmqcluster.tasks.protocol.messages import Limits, Offer, Ticket
from rmqcluster.tasks.worker.seats import SharedSlot
from rmqcluster.tasks.worker.slots import Slots
from tests.support.common import PATIENCE_SECONDS, wait_until
from tests.support.jobs import JOBS_DIRECTORY


class Sharers:
    """One slot. Each `definition` has a process of its own."""

    def __init__(self, place):
        shutil.copyfile(JOBS_DIRECTORY / "shared_jobs.py", place / "shared_jobs.py")
        (place / "shared_jobs.py").chmod(0o644)
        self.place, self._results, self._numbers, self.definition = place, queue.SimpleQueue(), count(1), "job"
        self._shared = SharedSlot("job", (), 100)
        with chdir(place):
            self.slots = Slots(1, "me", place, self._results.put, ["shared_jobs"], place / "secrets")

    def start(self, what="meet", limits=None, function="act", concurrency=100, secrets=(), **arguments):
        ticket = Ticket("call", next(self._numbers), "token")
        payload = json.dumps({"what": what, **arguments} if function == "act" else {}).encode()
        how = self.definition, "", "", limits or Limits(), payload, f"shared_jobs:{function}"
        shared = self._shared if concurrency > 1 else None
        self.slots.start(Offer(ticket, *how, secrets=secrets, concurrency=concurrency), shared)
        return ticket

    def results(self, *tickets):
        ended = {result.ticket: result for result in (self._results.get(timeout=PATIENCE_SECONDS) for _ in tickets)}
        return [ended[ticket] for ticket in tickets]

    def value(self, **how):
        [result] = self.results(self.start(**how))
        assert not result.error, (result.error, result.log)
        return json.loads(result.output)

    def begin(self, *whats, **how):
        """Returns when all of them run."""
        record = self.place / "record"
        record.write_text("")
        record.chmod(0o666)
        tickets = [self.start(what, record=str(record), others=len(whats), **how) for what in whats]
        wait_until(lambda: record.read_text().count("begun") == len(whats), PATIENCE_SECONDS, "the tasks")
        return record, *tickets
