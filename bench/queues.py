"""What many quorum queues cost: the commands that read them, and the restart of a member.

One cluster is measured with a tenth of the queues, then grown and measured again. The queues are empty and unused.
"""

import os
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path

from bench.life import back, usage
from bench.rivals import LIMIT_SECONDS, SPREAD_POLL_SECONDS, Cluster, Say, TooSlow, laid_out, until
from bench.table import Row, middle, spread
from rmqcluster.base.config.settings import Secret
from rmqcluster.broker.http import ManagementClient
from rmqcluster.broker.version import find_scripts
from rmqcluster.cluster.core.upkeep import INSPECT_SECONDS_MAX
from rmqcluster.cluster.store.redis_store import RedisStore
from rmqcluster.deploy.demo import node
from rmqcluster.deploy.demo.layout import DIRECTORY_VARIABLE
from rmqcluster.deploy.demo.state import HOST

ROUNDS = 3  # of each command
POLL_SECONDS = 0.25
DECLARE_SECONDS = 240.0
REST_ATTEMPTS = 4
RMQCLUSTER = (sys.executable, "-m", "rmqcluster", "--demo")
# Each member declares its share and leads it, so that no rebalance has to be waited for.
QUEUE = {"durable": True, "arguments": {"x-queue-type": "quorum", "x-queue-leader-locator": "client-local"}}


@dataclass(frozen=True, slots=True)
class Cost:
    mib: float
    cpu_percent: float  # of a core


def measure(most: int, say: Say) -> list[Row]:
    """The rows of the report. Raises TooSlow."""
    rows, began = list[Row](), time.monotonic()

    def keep(measured: list[Row]) -> None:
        rows.extend(measured)
        for row in measured:  # at once: a later step may fail
            say(f"after {time.monotonic() - began:.0f} s: {row.for_report()}")

    with laid_out() as cluster, closing(cluster.store()) as store:
        cluster.form_supervised()
        for size in (most // 10, most):
            grow(cluster, size)
            say(f"after {time.monotonic() - began:.0f} s: {size} queues are declared")
            cycle_costs(cluster, store, 1)  # returns once the cluster is at rest
            keep(_commands(cluster, size))
            keep(_restart(cluster, store, size))
    return rows


def grow(cluster: Cluster, size: int) -> None:
    """To so many queues, the provisioned ones included."""
    cluster.make_whole()
    led, account, ends_at = cluster.leaders(1), cluster.account(), time.monotonic() + DECLARE_SECONDS
    assert led, "every queue has a leader"

    def declare(number: int, count: int) -> None:
        port = cluster.demo.node(number).management_port
        api = ManagementClient(f"{HOST}:{port}", account.user, Secret(account.password))
        for index in range(count):
            if time.monotonic() > ends_at:
                raise TooSlow(f"{size} queues: member {number} declared {index} of {count}")
            api.send("PUT", f"/api/queues/%2Ffog/bench.{size}.{number}.{index}", QUEUE)

    missing = [(size + index) // len(cluster.numbers) - count for index, count in enumerate(led)]
    with ThreadPoolExecutor() as pool:
        list(pool.map(declare, cluster.numbers, missing))


def _lease_holder(cluster: Cluster, store: RedisStore) -> int:
    lease = store.read_lease()
    assert lease is not None, "a member holds the lease"
    return next(number for number in cluster.numbers if cluster.name(number) == lease.node)


def _await_inspection(store: RedisStore, name: str) -> None:
    """Until the age that this lease holder announces for its last inspection drops."""
    ages = [0]

    def has_ended() -> bool:
        announced = store.snapshot().announcements.get(name)
        if announced is not None and announced.inspected_seconds is not None:
            ages.append(announced.inspected_seconds)
        return ages[-1] < max(ages)

    until(has_ended, f"an inspection of the queues by {name}", POLL_SECONDS)


def cycle_costs(cluster: Cluster, store: RedisStore, cycles: int) -> tuple[Cost, Cost]:
    """Of the lease holder and of its broker, from the end of one inspection to the end of a later one.

    A window of a fixed length would hold one inspection more or fewer by chance.
    """
    number = _lease_holder(cluster, store)
    name, supervisor = cluster.name(number), cluster.demo.node(number).supervisor
    assert supervisor is not None
    pids = supervisor.pid, cluster.broker(number).pid
    _await_inspection(store, name)
    for _ in range(REST_ATTEMPTS):
        events, before, began = store.recent_events(1), list(map(_cpu_seconds, pids)), time.monotonic()
        for _ in range(cycles):
            _await_inspection(store, name)
        seconds = time.monotonic() - began
        ours, broker = (
            Cost(usage(pid)[2], 100 * (_cpu_seconds(pid) - used) / seconds)
            for pid, used in zip(pids, before, strict=True)
        )
        if store.recent_events(1) == events and seconds > 0.9 * cycles * INSPECT_SECONDS_MAX:
            return ours, broker
    raise TooSlow(f"a cluster at rest; its last events: {store.recent_events(5)}")


def _cpu_seconds(pid: int) -> float:
    """Of the process and of the children that it has waited for."""
    fields = Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()
    return sum(map(int, fields[11:15])) / os.sysconf("SC_CLK_TCK")


def _run(cluster: Cluster, *argv: str, environment: dict[str, str] | None = None) -> tuple[float, str]:
    """The seconds and the output of a command that must succeed."""
    environment = environment or os.environ | {DIRECTORY_VARIABLE: str(cluster.demo.directory)}
    began = time.monotonic()
    done = subprocess.run(argv, env=environment, capture_output=True, text=True, timeout=2 * LIMIT_SECONDS, check=False)
    assert done.returncode == 0, f"{' '.join(argv)} exited with {done.returncode}: {done.stdout}{done.stderr}"
    return time.monotonic() - began, done.stdout


def _commands(cluster: Cluster, size: int) -> list[Row]:
    list_queues = find_scripts(os.environ).path("rabbitmqctl"), "list_queues", "--vhost", "/fog", "--silent"
    of_member = node.environment(cluster.demo, cluster.demo.node(1))
    status, ours, theirs = [], [], []
    for _ in range(ROUNDS):
        status.append(_run(cluster, *RMQCLUSTER, "status")[0])
        seconds, listing = _run(cluster, *RMQCLUSTER, "queues")
        assert listing.count("/fog ") == size, f"not {size} queues: {listing}"
        ours.append(seconds)
        seconds, listing = _run(cluster, *list_queues, environment=of_member)
        assert listing.count("\t") == size, f"not {size} queues: {listing}"
        theirs.append(seconds)
    return [
        Row(f"{size:,} queues: `status`", spread(status)),
        Row(f"{size:,} queues: `queues`", spread(ours), f"`rabbitmqctl list_queues`: {spread(theirs)}",
            f"{middle(ours) / middle(theirs):.2f}"),
    ]  # fmt: skip


def _restart(cluster: Cluster, store: RedisStore, size: int) -> list[Row]:
    """Of a member that does not hold the lease, timed from its SIGTERM."""
    number = _lease_holder(cluster, store) % len(cluster.numbers) + 1
    began = time.monotonic()
    node.stop(cluster.demo, number)
    cluster.start_node(number)
    until(lambda: back(cluster, number), f"the restarted broker, with {size} queues", SPREAD_POLL_SECONDS)
    running = time.monotonic() - began
    _run(cluster, *RMQCLUSTER, "wait", "--whole", "--timeout", str(LIMIT_SECONDS))
    seconds = f"{time.monotonic() - began:.0f} s (its broker runs after {running:.0f})"
    return [Row(f"{size:,} queues: restart of a member until fully replicated", seconds)]
