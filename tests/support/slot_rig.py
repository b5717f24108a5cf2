"""A project that every user can read, and a slot that runs its functions."""

import json
import queue
import shutil
from collections.abc import Iterator
from contextlib import chdir, contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

from rmqcluster.tasks.protocol.messages import Limits, Offer, Result, Ticket
from rmqcluster.tasks.protocol.values import value_of
from rmqcluster.tasks.worker.slots import Slots
from tests.support.jobs import JOBS_DIRECTORY

MIB = 1024 * 1024


@contextmanager
def project() -> Iterator[Path]:
    with TemporaryDirectory() as top:
        place = Path(top)
        place.chmod(0o755)
        shutil.copyfile(JOBS_DIRECTORY / "slot_jobs.py", place / "jobs.py")
        (place / "jobs.py").chmod(0o644)
        (place / "secrets").mkdir(0o700)
        yield place


class Caller:
    def __init__(self, place: Path, modules: tuple[str, ...] = ("jobs",), **options: float) -> None:
        self.place, self._results, self._number = place, queue.SimpleQueue[Result](), 0
        with chdir(place):
            self.slots = Slots(1, "me", place, self._results.put, modules, place / "secrets", **options)

    def start(self, name: str, payload: object = b"", limits: Limits | None = None, **extra: object) -> Ticket:
        """A name with a dot is an executable's."""
        self._number += 1
        ticket = Ticket("call", self._number, "token")
        data = payload if isinstance(payload, bytes) else json.dumps(payload).encode()
        run, function = (name, "") if "." in name else ("", f"jobs:{name}")
        definition, key = extra.pop("definition", "job"), extra.pop("key", "")
        self.slots.start(Offer(ticket, definition, run, key, limits or Limits(), data, function, **extra))
        return ticket

    def result(self) -> Result:
        return self._results.get()

    def run(self, name: str, payload: object = b"", limits: Limits | None = None, **extra: object) -> Result:
        self.start(name, payload, limits, **extra)
        return self.result()

    def value(self, name: str, payload: object = b"", limits: Limits | None = None, **extra: object) -> object:
        result = self.run(name, payload, limits, **extra)
        assert not result.error, (result.error, result.log)
        return value_of(result.output)

    def script(self, text: str) -> str:
        (self.place / "job.sh").write_text(f"#!/bin/sh\n{text}\n")
        (self.place / "job.sh").chmod(0o755)
        return "job.sh"

    def record(self) -> Path:
        """An empty file that a task may write."""
        path = self.place / "record"
        path.write_text("")
        path.chmod(0o666)
        return path
