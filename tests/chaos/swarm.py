"""The deployed stack as the target of faults under a load of tasks.

For the time of the run its workers get the tasks' program as a config. What a task writes dies with its container, so
it tells a witness instead: a container beside the stack, which is never struck.
"""

import random
import subprocess
import time
import uuid
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager

from psycopg.conninfo import make_conninfo

from rmqcluster.base.retry import Retry
from rmqcluster.deploy.swarm.deploy.inside import BROKERS, POSTGRES, REDIS, SCHEDULER, Inside
from rmqcluster.deploy.swarm.engine import containers
from rmqcluster.deploy.swarm.facts import SERVICE_LABEL, SwarmTask
from rmqcluster.errors import CommandFailed, NotRunning, OperationRefused
from tests.chaos.load import END_SECONDS, RECORD, SCHEDULERS, Load, Say
from tests.support.drivers.on_swarm import SwarmDriver, await_caught_up

DATABASE = f"{POSTGRES}:5432"
PROGRAM, NOTES, WITNESS_PORT = "/etc/rmqcluster/tasks/record", "/tmp/notes", 7000
_WITNESS = f"""
import socketserver
class Note(socketserver.StreamRequestHandler):
    def handle(self):
        notes.write(self.rfile.readline())
        self.wfile.write(b"noted\\n")
notes = open("{NOTES}", "ab", buffering=0)
socketserver.ThreadingTCPServer(("", {WITNESS_PORT}), Note).serve_forever()
"""


class SwarmTrial(Load):
    """`ends` gets what takes the witness and the program away again."""

    workers = ("worker-small", "worker-medium", "worker-large")
    brokers = BROKERS

    def __init__(self, target: SwarmDriver, ends: ExitStack, drawn: random.Random, say: Say) -> None:
        self._target, self._engine, self._stack = target, target.engine, target.project.stack
        if SCHEDULER not in self._engine.services(self._stack):
            raise OperationRefused(
                f"stack {self._stack} has no schedulers. Set TASKS=1 in .env, and type:  rmqcluster up"
            )
        argv = ["python3", "-c", _WITNESS]
        self._witness = ends.enter_context(containers.one_shot(self._engine, self._stack, SCHEDULER, argv))
        say("the workers are restarted with the program of the tasks")
        self._install(ends)
        variables, (host, port) = target.project.variables, target.address(DATABASE)
        user, name = variables.get("POSTGRES_USER") or "scheduler", variables.get("POSTGRES_DB") or "schedulerdb"
        database = make_conninfo(host=host, port=port, user=user, dbname=name, password=variables["POSTGRES_PASS"])
        super().__init__(database, drawn, say)

    def _install(self, ends: ExitStack) -> None:
        witness = self._engine.api.inspect_container(self._witness)["Config"]["Labels"][SERVICE_LABEL]
        program = RECORD.format(note=f'{{ echo "$1" >&3; read -r <&3; }} 3<>/dev/tcp/{witness}/{WITNESS_PORT}')
        config = f"{self._stack}_chaos_{uuid.uuid4().hex[:8]}"
        ends.callback(self._engine.api.remove_config, self._engine.api.create_config(config, program)["ID"])
        for worker in self.workers:
            ends.callback(self._update, worker, "--config-rm", config)
            self._update(worker, "--config-add", f"source={config},target={PROGRAM},mode=0555")

    def _update(self, service: str, *options: str) -> None:
        argv = [self._engine.program(), "service", "update", "--quiet", *options, f"{self._stack}_{service}"]
        environment = self._engine.program_environment()
        done = subprocess.run(argv, env=environment, capture_output=True, text=True, timeout=END_SECONDS, check=False)
        if done.returncode:
            raise CommandFailed(f"{service} was not updated: {done.stderr.strip()}")

    def kill(self, parts: Sequence[str], seconds: float) -> None:
        """Swarm decides when they come back."""
        struck = [self._running(part) for part in parts]
        for task in struck:
            self._target.tell_container(task, "kill")
        gone = {task.id for task in struck}
        Retry(END_SECONDS, 0.5).until(lambda: all(self._running(part).id not in gone for part in parts))

    def hang(self, parts: Sequence[str], seconds: float) -> None:
        with ExitStack() as paused:
            for task in [self._running(part) for part in parts]:
                self._target.tell_container(task, "pause")
                paused.callback(self._target.tell_container, task, "unpause")
            time.sleep(seconds)

    def await_whole(self) -> None:
        for part in (*SCHEDULERS, *self.workers, *BROKERS, POSTGRES, REDIS):
            self._running(part)
        with Inside(self._engine, self._stack) as inside:
            await_caught_up(inside, lambda words: None, "after a fault", END_SECONDS)

    def record(self) -> str:
        return containers.run(self._engine, self._witness, ["cat", NOTES]).out

    def _running(self, part: str) -> SwarmTask:
        """Its container, as soon as it has one."""
        name, place = (SCHEDULER, SCHEDULERS.index(part)) if part in SCHEDULERS else (part, 0)
        service = self._engine.services(self._stack)[name]
        found = Retry(END_SECONDS, 0.5).until(
            lambda: sorted((one for one in self._engine.tasks(service.id) if one.runs), key=lambda one: one.id)[place:]
        )
        if not found:
            raise NotRunning(f"{part} does not run after {END_SECONDS:g} s")
        return found[0]


@contextmanager
def on_swarm(drawn: random.Random, say: Say) -> Iterator[Load]:
    """The stack that `make up` deployed from this directory."""
    with closing(SwarmDriver(say, further=[DATABASE])) as target, ExitStack() as ends:
        yield SwarmTrial(target, ends, drawn, say)
