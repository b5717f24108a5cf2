"""What the lease holder takes with warnings, notifications and the heartbeat URL.

Work that moved from a supervisor into its broker must not look like a saving, so the broker is measured too.
"""

from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager

import pika

from bench.queues import Cost, cycle_costs, grow
from bench.rivals import FORM_SECONDS, Cluster, Say, laid_out
from bench.table import Row
from rmqcluster.base.process.reserve import raise_limit
from rmqcluster.deploy.demo import acts, services, watch
from rmqcluster.deploy.demo.state import HOST
from tests.support.receivers import Webhook

CONNECTIONS = 2000
CYCLES = 2  # a minute, so that it has one call of the heartbeat URL


def measure(most: int, say: Say) -> list[Row]:
    """The rows of the report. Raises TooSlow."""
    raise_limit()
    with Webhook() as webhook:
        costs = _costs(most, {"RMQCLUSTER_NOTIFY_URL": webhook.url, "RMQCLUSTER_HEARTBEAT_URL": webhook.url}, say)
    return [row for load in costs for row in _rows(load, *costs[load])]


def _costs(most: int, variables: dict[str, str], say: Say) -> dict[str, tuple[Cost, Cost]]:
    costs = {}
    with laid_out() as cluster, closing(cluster.store()) as store:

        def take(load: str) -> None:
            costs[load] = cycle_costs(cluster, store, CYCLES)
            say(f"{load}: {costs[load]}")
            stored = store.read_workload()
            assert stored, "the lease holder has not reported"
            assert not stored[0].unchecked, f"not all is checked: {stored}"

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


def _rows(load: str, supervisor: Cost, broker: Cost) -> Iterator[Row]:
    yield Row(f"{load}: lease holder's CPU", f"{supervisor.cpu_percent:.1f} % of a core")
    yield Row(f"{load}: together with its broker", f"{supervisor.cpu_percent + broker.cpu_percent:.1f} %")
    yield Row(f"{load}: lease holder's memory", f"{supervisor.mib:.1f} MiB")
