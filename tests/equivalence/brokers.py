"""The two brokers that are compared: RabbitMQ alone, and a cluster with no settings.

`python -m tests.equivalence.brokers FILE` keeps both running until it is interrupted, and writes their addresses into
that file for `python -m tests.equivalence --brokers FILE`.
"""

import argparse
import json
import os
import shutil
import signal
import tempfile
from contextlib import closing, contextmanager, suppress
from dataclasses import asdict, dataclass
from pathlib import Path

from rmqcluster.broker.version import find_scripts
from rmqcluster.deploy.demo import rabbitmq, tcp_ports
from tests.support import stock
from tests.support.clusters.cluster import Cluster

# A new cluster permits these queues. RabbitMQ 4.3 alone refuses them, which would leave nothing to compare.
SETTINGS_ALONE = ("deprecated_features.permit.transient_nonexcl_queues = true",)
# These only save time: nobody reads its statistics, or its line for each connection.
SETTINGS_ALONE += ("management_agent.disable_metrics_collector = true", "log.connection.level = error")
SETTINGS_OF_NEW_CLUSTER = {"RMQCLUSTER_QUORUM_VHOSTS": "all"}  # `init` and `demo` choose it, but `Cluster` does not
# With so little work for each method, a broker spends much of its time on waking its other threads.
THRIFTY_VM = {"ERL_FLAGS": "+S 1:1 +SDcpu 1:1 +SDio 2", "RABBITMQ_SCHEDULER_BIND_TYPE": "u"}
MEMORY, MEMORY_BYTES = Path("/dev/shm"), 4 * 2**30


@dataclass(frozen=True)
class Broker:
    amqp_ports: list[int]  # one for each member
    management_port: int
    user: str
    password: str


class ThriftyBrokers(stock.StockBrokers):
    def _environment(self, home):
        return super()._environment(home) | THRIFTY_VM


@contextmanager
def rabbitmq_alone(members):
    """It has as many members as our cluster, since classic queues on two members race where those on one do not."""
    with tempfile.TemporaryDirectory(prefix="rmqcluster-alone-") as name:
        Path(name).chmod(0o755)
        plugins = "[rabbitmq_management].\n"
        scripts = find_scripts(os.environ)
        brokers = ThriftyBrokers(Path(name), scripts, members, stock.LOOPBACK, None, SETTINGS_ALONE, plugins)
        try:
            brokers.start_epmd()
            for number in range(members):
                brokers.start(number)
            yield Broker(brokers.amqp, brokers.management[0], stock.USER, stock.PASSWORD)
        finally:
            for process in list(brokers.processes):
                brokers.stop(process)


def broker_of_cluster(cluster):
    nodes = cluster.demo.nodes
    return Broker([node.amqp_port for node in nodes], nodes[0].management_port, "admin", cluster.secret("admin"))


@contextmanager
def started_with_cluster(members):
    """Yields RabbitMQ alone, and our `Cluster`. They boot at the same time."""
    with closing(Cluster(members, SETTINGS_OF_NEW_CLUSTER)) as cluster:
        cluster.redis_start()
        cluster.start(extra=THRIFTY_VM)
        with rabbitmq_alone(members) as alone:
            cluster.await_members()
            yield alone, cluster


@contextmanager
def started(members):
    """Yields the addresses of RabbitMQ alone and of our cluster."""
    with started_with_cluster(members) as (alone, cluster):
        yield alone, broker_of_cluster(cluster)


def prepare_program():
    """Does for a program what `conftest.py` does for the tests, and lets SIGTERM stop the brokers."""
    if ports := os.environ.get("TEST_PORTS"):
        tcp_ports.FIRST_PORT, tcp_ports.LAST_PORT = map(int, ports.split("-"))
    if "TMPDIR" not in os.environ and MEMORY.is_dir() and shutil.disk_usage(MEMORY).free > MEMORY_BYTES:
        tempfile.tempdir = str(MEMORY)  # Each look waits for a quorum queue's disk.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    print(f"RabbitMQ {rabbitmq.activate().version}", flush=True)


def read_addresses(file):
    return [Broker(**fields) for fields in json.loads(file.read_text())]


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("file", type=Path)
    parser.add_argument("--members", type=int, default=1)
    asked = parser.parse_args()
    prepare_program()
    with suppress(KeyboardInterrupt), started(asked.members) as brokers:
        try:
            asked.file.touch(0o600)
            asked.file.write_text(json.dumps([asdict(broker) for broker in brokers]))
            print(f"Both are running. To stop them, press Ctrl-C or type: kill {os.getpid()}", flush=True)
            while True:
                signal.pause()
        finally:
            asked.file.unlink(missing_ok=True)


if __name__ == "__main__":
    main()
