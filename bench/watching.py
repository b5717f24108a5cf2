"""What the lease holder takes with warnings, notifications and the heartbeat URL, beside the last release without them.

Work that moved from a supervisor into its broker must not look like a saving, so the broker is measured too.
"""

import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

import pika

from bench.queues import Cost, cycle_costs, grow
from bench.rivals import FORM_SECONDS, Cluster, Say, laid_out
from bench.table import Row
from rmqcluster.base.process.reserve import raise_limit
from rmqcluster.deploy.demo import acts, services, watch
from rmqcluster.deploy.demo.state import HOST
from tests.support.receivers import Webhook

ROOT = Path(__file__).parents[1]
EARLIER_COMMIT, EARLIER_RELEASE = "a4d8dd7a", "0.9.1"
CONNECTIONS = 2000
CYCLES = 2  # a minute, so that it has one call of the heartbeat URL
TARGET = 0.5


def measure(most: int, say: Say) -> list[Row]:
    """The rows of the report. Raises TooSlow."""
    raise_limit()
    with Webhook() as webhook:
        ours = _costs(most, {"RMQCLUSTER_NOTIFY_URL": webhook.url, "RMQCLUSTER_HEARTBEAT_URL": webhook.url}, say)
    with TemporaryDirectory() as release:
        packed = subprocess.run(["git", "archive", EARLIER_COMMIT], cwd=ROOT, stdout=subprocess.PIPE, check=True)
        subprocess.run(["tar", "-x"], cwd=release, input=packed.stdout, check=True)
        Path(release).chmod(0o755)
        earlier = _costs(most, {"PYTHONPATH": release}, say)
    return [row for load in ours for row in _rows(load, *ours[load], *earlier[load])]


def _costs(most: int, variables: dict[str, str], say: Say) -> dict[str, tuple[Cost, Cost]]:
    costs = {}
    with laid_out() as cluster, closing(cluster.store()) as store:

        def take(load: str) -> None:
            costs[load] = cycle_costs(cluster, store, CYCLES)
            say(f"{load}: {costs[load]}")
            stored = store.read_workload()
            assert "PYTHONPATH" in variables or (stored and not stored[0].unchecked), f"not all is checked: {stored}"

        cluster.demo = services.start_redis(services.start_epmd(cluster.demo, cluster.owner), cluster.owner)
        for number in cluster.numbers:
            cluster.demo = acts.start_supervisor(cluster.demo, number, cluster.owner, variables)
        watch.await_members(cluster.demo, cluster.numbers, lambda _words: None, FORM_SECONDS)
        grow(cluster, most // 10)
        take(f"{most // 10:,} queues")
        with _connected(cluster):
            take(f"with {CONNECTIONS:,} connections")
        grow(cluster, most)
        take(f"{most:,} queues")
    return costs


@contextmanager
def _connected(cluster: Cluster) -> Iterator[None]:
    """Each has a name, and a channel that consumes from a queue and has published one message to it."""
    account = cluster.account()
    queues = [row["name"] for row in cluster.quorum_queues(1) if row["name"].startswith("bench.")]
    with ExitStack() as connections:
        for index in range(CONNECTIONS):
            port, queue = cluster.demo.nodes[index % cluster.demo.size].amqp_port, queues[index % len(queues)]
            login, about = pika.PlainCredentials(account.user, account.password), {"connection_name": f"app-{index}"}
            parameters = pika.ConnectionParameters(HOST, port, "/fog", login, heartbeat=0, client_properties=about)
            channel = connections.enter_context(pika.BlockingConnection(parameters)).channel()
            channel.basic_consume(queue, lambda *_: None, auto_ack=True)
            channel.basic_publish("", queue, b"hello")
        yield


def _rows(load: str, ours: Cost, our_broker: Cost, earlier: Cost, earlier_broker: Cost) -> Iterator[Row]:
    ratio = ours.cpu_percent / earlier.cpu_percent
    figures = f"{ours.cpu_percent:.1f} % of a core", f"{EARLIER_RELEASE}: {earlier.cpu_percent:.1f} %", f"{ratio:.2f}"
    yield Row(f"{load}: lease holder's CPU", *figures, f"at most {TARGET}", ratio <= TARGET)
    both, earlier_both = ours.cpu_percent + our_broker.cpu_percent, earlier.cpu_percent + earlier_broker.cpu_percent
    figures = f"{both:.1f} %", f"{EARLIER_RELEASE}: {earlier_both:.1f} %", f"{both / earlier_both:.2f}"
    yield Row(f"{load}: together with its broker", *figures, "below 1", both < earlier_both)
    figures = f"{ours.mib:.1f} MiB", f"{EARLIER_RELEASE}: {earlier.mib:.1f} MiB", f"{ours.mib / earlier.mib:.2f}"
    yield Row(f"{load}: lease holder's memory", *figures)
