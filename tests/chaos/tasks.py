"""The demo as the target of faults under a load of tasks."""

import os
import random
import signal
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

from rmqcluster.base.process.procfs import ProcessId
from rmqcluster.deploy.demo import acts, app, layout, node, proc, services, state, tasks, watch
from rmqcluster.deploy.demo.layout import Owner
from rmqcluster.deploy.demo.state import DemoState
from rmqcluster.errors import NotRunning
from tests.chaos.account import FUNCTION_ONCE, SHARED
from tests.chaos.load import END_SECONDS, RECORD, SCHEDULERS, Load, Say
from tests.support.accepted_version import accepting

PROCESSES = (*SCHEDULERS, *tasks.WORKERS, "postgres")
JOBS = Path(__file__).with_name("app")


class Trial(Load):
    """One demo with tasks: two schedulers, two workers."""

    workers = tasks.WORKERS

    def __init__(self, demo: DemoState, owner: Owner, drawn: random.Random, say: Say) -> None:
        self._owner, self._numbers = owner, {f"broker{one.number}": one.number for one in demo.nodes}
        self.brokers = list(self._numbers)
        self.demo = tasks.start(demo, owner, say, (*SCHEDULERS, *self.workers))
        self._log = layout.write(demo.directory / "record.log", "", owner, 0o666)
        program = RECORD.format(note=f'echo "$1" >> {self._log}')
        layout.write(tasks.programs(self.demo) / "record", program, owner, 0o755)
        super().__init__(tasks.database(demo.directory), drawn, say)

    def add_functions(self) -> None:
        """They learn where to note their runs from a secret, so each of them needs one."""
        with TemporaryDirectory() as secrets:
            Path(secrets, "record").write_text(str(self._log))
            self.demo = app.deploy(self.demo, self._owner, self._say, ["chaos_jobs"], JOBS, Path(secrets))
        self.functions = ("function", "coroutine", "harmless", FUNCTION_ONCE, *SHARED)

    def kill(self, parts: Sequence[str], seconds: float) -> None:
        proc.end([one for part in parts for one in self._processes(part)], term_seconds=0)
        time.sleep(seconds)
        if "redis" in parts:
            self.demo = services.start_redis(self.demo, self._owner)
            state.save(self.demo)
        for part in self._numbers.keys() & parts:
            node.kill(self.demo, self._numbers[part])  # what was born in the meantime
            self.demo = acts.start_supervisor(self.demo, self._numbers[part], self._owner)
        self.heal()

    def hang(self, parts: Sequence[str], seconds: float) -> None:
        found = [one for part in parts for one in self._processes(part)]
        proc.send(found, signal.SIGSTOP)
        try:
            time.sleep(seconds)
        finally:
            proc.send(found, signal.SIGCONT)

    def heal(self) -> None:
        self.demo = tasks.start(self.demo, self._owner, lambda words: None, (*SCHEDULERS, *self.workers))

    def await_whole(self) -> None:
        """Raises NotRunning, also for a process that has ended by itself."""
        watch.await_members(self.demo, list(self._numbers.values()), lambda words: None, END_SECONDS)
        for name in PROCESSES:
            if not self.demo.tasks[name].is_up:
                lines = layout.tail(self.demo.directory / f"{name}.log", 30)
                raise NotRunning("\n".join([f"{name} has ended by itself:", *lines]))

    def record(self) -> str:
        return self._log.read_text()

    def _processes(self, part: str) -> list[ProcessId]:
        if part in self._numbers:
            return node.processes(self.demo, self._numbers[part])
        if part == "redis":
            return [self.demo.redis.process]
        if part == "postgres":  # those of its sessions overwrite their environment, and with it the demo's mark
            return proc.working_in(self.demo.directory / "postgres" / "data", "postgres")
        return tasks.processes(self.demo, part)


@contextmanager
def on_demo(drawn: random.Random, say: Say) -> Iterator[Load]:
    """One of its own."""
    with TemporaryDirectory() as place:
        demo = acts.up(Path(place) / "demo", 3, say, choice=os.environ.get("RABBITMQ"), settings=accepting())
        try:
            trial = Trial(demo, layout.find_owner(), drawn, say)
            trial.add_functions()
            yield trial
        finally:
            acts.down(Path(place) / "demo", say)
