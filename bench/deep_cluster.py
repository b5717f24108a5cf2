"""A cluster with a large backlog, whose members each have a real memory limit. As root, with cgroup v1."""

import base64
import json
import os
import subprocess
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from typing import Any

from bench.hostloss import OURS
from bench.sides import BrokersAlone, Side
from bench.tls_cluster import TlsCluster
from rmqcluster.broker.erlang import as_json, evaluator, function_in, json_call
from tests.support.clusters.netcluster import machine

LIMIT_BYTES = 2 * 2**30  # that of a default stack
SMALL_QUEUE = "small"
CALL_SECONDS = 1800.0
_FILL = function_in(Path(__file__).with_name("deep_fill.erl"))
_HELD = function_in(Path(__file__).with_name("deep_held.erl"))


@dataclass(frozen=True, slots=True)
class Backlog:
    name: str
    kind: str
    messages: int
    message_bytes: int
    leader: int


def backlogs(share: float) -> list[Backlog]:
    """Return the deep queues, at this share of their full size."""
    return [
        Backlog("large-1", "quorum", round(32_768 * share), 65_536, 1),
        Backlog("large-2", "quorum", round(32_768 * share), 65_536, 2),
        Backlog("many", "quorum", round(2_000_000 * share), 200, 1),
        Backlog("stream", "stream", round(16_384 * share), 65_536, 2),
        Backlog("classic", "classic", round(16_384 * share), 65_536, 1),
    ]


class LimitedCluster(TlsCluster):
    """Starts each member in a memory cgroup below that of this process."""

    def start(self, *numbers: int, **options: Any) -> None:
        parent = _own_cgroup()
        for number in numbers or self.numbers:
            cgroup = self._cgroup(number)
            cgroup.mkdir(exist_ok=True)
            (cgroup / "memory.limit_in_bytes").write_text(str(LIMIT_BYTES))
            # A child inherits the cgroup. Moving it later would leave its first pages uncounted.
            (cgroup / "cgroup.procs").write_text(str(os.getpid()))
            try:
                super().start(number, **options)
            finally:
                (parent / "cgroup.procs").write_text(str(os.getpid()))

    def close(self) -> None:
        try:
            super().close()
        finally:
            for number in self.numbers:
                with suppress(OSError):
                    self._cgroup(number).rmdir()

    def memory_bytes(self, number: int) -> int:
        """Return the memory of all of a member's processes, without the page cache."""
        return self._counter(number, "memory.stat", "rss")

    def kills(self) -> int:
        """Count the processes that the kernel has killed for lack of memory."""
        return sum(self._counter(number, "memory.oom_control", "oom_kill") for number in self.numbers)

    def alarms(self) -> int:
        """Count the alarms so far. Each running broker logs those of all members."""
        logs = (self.demo.log_file(number).read_bytes() for number in self.numbers)
        return max(int(log.count(b"resource limit alarm set")) for log in logs)

    def evaluate(self, number: int, expression: str) -> object:
        """Return the answer to an expression of `json_call`, or None if the broker gave none."""
        environment = self.environment(number)
        argv = evaluator(self.address(number), environment["RABBITMQ_CTL_ERL_ARGS"])
        with self.network.inside(machine(number)):
            call = subprocess.run(
                argv, input=expression.encode(), env=environment, capture_output=True, timeout=CALL_SECONDS, check=False
            )
        return json.loads(base64.b64decode(call.stdout.split(b'"')[1])) if call.stdout.startswith(b'<<"') else None

    def fill(self, backlog: Backlog) -> None:
        """Declare a queue, and publish its messages."""
        with Side(self, None).connect(backlog.leader) as connection:
            arguments = {"x-queue-type": backlog.kind, "x-queue-leader-locator": "client-local"}
            connection.channel().queue_declare(backlog.name, durable=True, arguments=arguments)
        expression = json_call(_FILL, as_json(backlog.name), backlog.messages, backlog.message_bytes)
        assert self.evaluate(backlog.leader, expression), f"{backlog.name} could not be filled"

    def holds(self, number: int, backlog: Backlog) -> bool:
        """Tell whether this member's own replica has the whole backlog."""
        messages = self.evaluate(number, json_call(_HELD, as_json(backlog.name)))
        return isinstance(messages, int) and messages >= backlog.messages

    def _cgroup(self, number: int) -> Path:
        return _own_cgroup() / f"{self.demo.directory.parent.name}-{number}"

    def _counter(self, number: int, file: str, name: str) -> int:
        lines = (self._cgroup(number) / file).read_text().splitlines()
        return int(dict(line.split() for line in lines)[name])


class LimitedBrokersAlone(LimitedCluster, BrokersAlone):
    """RabbitMQ alone, which is told its memory limit, as its documentation advises for containers."""

    def environment(self, number: int) -> dict[str, str]:
        return {**super().environment(number), "RABBITMQ_USE_LONGNAME": "true"}

    def _configuration(self, number: int) -> str:
        return super()._configuration(number) + f"total_memory_available_override_value = {LIMIT_BYTES}\n"


@contextmanager
def filled(share: float, *, is_ours: bool) -> Iterator[LimitedCluster]:
    """Yield three members with this share of the full backlog, and a small queue."""
    with closing((LimitedCluster if is_ours else LimitedBrokersAlone)(3, OURS)) as cluster:
        cluster.form()
        for backlog in (Backlog(SMALL_QUEUE, "quorum", 1, 200, 2), *backlogs(share)):
            cluster.fill(backlog)
        yield cluster


@cache
def _own_cgroup() -> Path:
    """Return the cgroup in which this process began. It is in another one while it starts a member."""
    for line in Path("/proc/self/cgroup").read_text().splitlines():
        _, controllers, path = line.split(":", 2)
        if "memory" in controllers.split(","):
            return Path("/sys/fs/cgroup/memory") / path.lstrip("/")
    raise AssertionError("this machine has no memory controller of cgroup v1: leave out the deep cluster")
