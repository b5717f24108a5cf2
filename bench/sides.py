"""The two sides of a comparison on three hosts: rmqcluster behind its proxy, and RabbitMQ alone with its defaults."""

import os
import resource
from collections.abc import Iterator, Mapping
from contextlib import AbstractContextManager, closing, contextmanager, nullcontext
from dataclasses import dataclass

import pika

from bench.hostloss import OURS
from bench.rivals import tls_listener, until
from bench.table import version
from rmqcluster.base.config.settings import TlsMode, TlsSettings
from rmqcluster.broker.conf import distribution
from rmqcluster.broker.version import as_numbers, find_scripts
from rmqcluster.deploy.demo import layout, services, setups
from rmqcluster.deploy.demo.state import HOST, MARKER
from tests.support import crowd, everyday_clients
from tests.support.clusters.netcluster import NetCluster, machine
from tests.support.everyday_clients import BESIDE, STRUCK, EverydayClients
from tests.support.proxy_rig import RunningProxy, proxy_of

MQTT_PORT = 1883
PLUGINS = "[rabbitmq_management,rabbitmq_prometheus,rabbitmq_mqtt].\n"
MEMBERS = {STRUCK: 1, BESIDE: 2}
_KEPT_VARIABLES = (
    *("PATH", "LANG", "HOME", MARKER, "ERL_EPMD_PORT", "ERL_EPMD_ADDRESS", "RABBITMQ_NODENAME", "RABBITMQ_NODE_PORT"),
    *("RABBITMQ_DIST_PORT", "RABBITMQ_MNESIA_BASE", "RABBITMQ_LOG_BASE", "RABBITMQ_CONF_ENV_FILE"),
    *("RABBITMQ_ENABLED_PLUGINS_FILE", "RABBITMQ_SCHEDULER_BIND_TYPE"),
)


class BrokersAlone(NetCluster):  # type: ignore[misc]
    """Runs `rabbitmq-server` itself on each host. Of our settings it gets only what an application needs to work."""

    def form(self) -> None:
        self.start()
        self.await_members()

    def start(self, *numbers: int) -> None:
        for number in numbers or self.numbers:
            home = self.demo.node_directory(number)
            layout.write(home / ".erlang.cookie", self.secret("cookie"), self.owner, 0o400)
            file = layout.write(home / "alone.conf", self._configuration(number), self.owner)
            ours = self.environment(number)
            environment = {name: ours[name] for name in _KEPT_VARIABLES}
            environment |= {"RABBITMQ_CONFIG_FILE": str(file), "RABBITMQ_USE_LONGNAME": "true"}
            environment["RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS"] = " ".join(distribution.flags(self._tls()))
            argv = [find_scripts(os.environ).path("rabbitmq-server")]
            with self.network.inside(machine(number)):
                services.spawn(argv, environment, self.demo.log_file(number), home, self.owner)
            until(lambda started=number: self.amqp_is_open(started), "a broker that has booted")  # type: ignore[misc]

    def await_members(self) -> None:
        until(self.is_united, "brokers that see each other")

    def api(self, number: int, path: str) -> object:
        return super().api(number, path, "app1", self.secret("application"))

    def _configuration(self, number: int) -> str:
        lines = [
            f"management.tcp.port = {self.demo.node(number).management_port}",
            "default_vhost = app1",
            "default_user = app1",
            f"default_pass = {self.secret('application')}",
            "cluster_formation.peer_discovery_backend = classic_config",
            *(f"cluster_formation.classic_config.nodes.{other} = {self.name(other)}" for other in range(1, number + 1)),
            "deprecated_features.permit.transient_nonexcl_queues = true",
            "log.console = true",
            "log.file = false",
        ]
        if (as_numbers(version()) or (4, 2)) < (4, 2):
            lines.append("cluster_partition_handling = pause_minority")
        lines += tls_listener(self.demo, number)
        return "".join(f"{line}\n" for line in lines)

    def _tls(self) -> TlsSettings:
        return TlsSettings(self.demo.tls, self.demo.tls_file("ca"), self.demo.tls_file("member"))


@dataclass(frozen=True, slots=True)
class Side:
    cluster: NetCluster
    proxy: RunningProxy | None

    def direct_urls(self, first: int = 1) -> list[str]:
        numbers = sorted(self.cluster.numbers, key=lambda number: number != first)
        nodes = map(self.cluster.demo.node, numbers)
        return [self._url(node.address, node.amqps_port or node.amqp_port) for node in nodes]

    def urls(self, first: int = 1) -> list[str]:
        """What an application is given: the proxy, or all members."""
        return [self._url(HOST, self.proxy.ports[self._scheme])] if self.proxy else self.direct_urls(first)

    def only(self, number: int) -> AbstractContextManager[None]:
        """Within the block, `urls(number)` lead to this member."""
        return self.proxy.only(number) if self.proxy else nullcontext()

    def connect(self, number: int) -> pika.BlockingConnection:
        return pika.BlockingConnection(pika.URLParameters(self.direct_urls(number)[0]))

    @contextmanager
    def quorum_queues(self, count: int, prefix: str = "bench") -> Iterator[list[str]]:
        """Declare queues for the time of the block. Each is led by the next member."""
        queues = [f"{prefix}-{number}" for number in range(count)]
        for index, queue in enumerate(queues):
            with self.connect(index % 3 + 1) as connection:
                here = {"x-queue-type": "quorum", "x-queue-leader-locator": "client-local"}
                connection.channel().queue_declare(queue, durable=True, arguments=here)
        yield queues
        with self.connect(1) as connection:
            for queue in queues:
                connection.channel().queue_delete(queue)

    def aside_events(self) -> int:
        """Count the events in the history that are about setting a member aside."""
        return len(self.cluster.history("aside")) if self.proxy else 0

    def server_pids(self) -> list[int]:
        """List the brokers, and on our side the supervisors, Redis and the proxy."""
        pids = list(self.cluster.broker_pids().values())
        if self.proxy is not None:
            pids += map(self.cluster.supervisor_pid, self.cluster.numbers)
            pids += [self.cluster.demo.redis.process.pid, self.proxy.pid]
        return pids

    def everyday_clients(self, members: Mapping[str, int] = MEMBERS) -> AbstractContextManager[EverydayClients]:
        mqtt = (HOST, self.proxy.ports["mqtt"]) if self.proxy else (self.cluster.address(members[STRUCK]), MQTT_PORT)
        urls = {name: self.urls(number) for name, number in members.items()}
        clients: AbstractContextManager[EverydayClients]
        clients = everyday_clients.running(urls, lambda name: self.only(members[name]), mqtt, has_celery=True)
        return clients

    @property
    def _scheme(self) -> str:
        return "amqp" if self.cluster.demo.tls is TlsMode.OFF else "amqps"

    def _url(self, host: str, port: int) -> str:
        url = f"{self._scheme}://app1:{self.cluster.secret('application')}@{host}:{port}/app1"
        return url if self._scheme == "amqp" else f"{url}?{crowd.tls_query(self.cluster.demo.tls_file('ca'))}"


@contextmanager
def formed(*, is_ours: bool, settings: Mapping[str, str] | None = None) -> Iterator[Side]:
    _, open_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (open_files, open_files))
    with closing((NetCluster if is_ours else BrokersAlone)(3, OURS | dict(settings or {}))) as cluster:
        for directory in (cluster.demo.directory, *map(cluster.demo.node_directory, cluster.numbers)):
            layout.write(directory / setups.PLUGINS, PLUGINS, cluster.owner)
        for number in cluster.numbers:
            file = cluster.demo.node_directory(number) / "conf.d" / "70-bench.conf"
            layout.write(file, f"mqtt.listeners.tcp.1 = {MQTT_PORT}\n", cluster.owner)
        cluster.form()
        with proxy_of(cluster, {"mqtt": MQTT_PORT}) if is_ours else nullcontext() as proxy:
            yield Side(cluster, proxy)
