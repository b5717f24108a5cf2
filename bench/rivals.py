"""The two ways to a three-node cluster that are compared, on the same ports, files and plugins."""

import http.client
import json
import math
import os
import signal
import ssl
import tempfile
import time
from base64 import b64encode
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field, replace
from functools import cache
from pathlib import Path
from typing import Any

import redis

from rmqcluster.base.config.load import load
from rmqcluster.base.config.settings import Secret, Settings, TlsMode
from rmqcluster.base.process.procfs import ProcessId
from rmqcluster.broker.account import MONITOR_USER, monitor_password
from rmqcluster.broker.conf import distribution
from rmqcluster.broker.conf.env import broker_environment
from rmqcluster.broker.version import find_scripts
from rmqcluster.client import Server, Servers
from rmqcluster.client.ledger import Ledger
from rmqcluster.cluster.store.redis_store import RedisStore
from rmqcluster.deploy.demo import acts, layout, node, proc, services, setups, tls, watch
from rmqcluster.deploy.demo.state import ADMIN_USER, HOST, DemoState, NodeState, common_environment
from tests.support.common import broker_of

POLL_SECONDS = 0.05
LIMIT_SECONDS = 120.0
ANSWER_SECONDS = 2.0
FORM_SECONDS = 180.0
SPREAD_POLL_SECONDS = 1.0
Say = Callable[[str], None]


class TooSlow(Exception):
    """A measured thing did not happen within the limit."""


def until(condition: Callable[[], object], what: str, every_seconds: float = POLL_SECONDS) -> float:
    """Seconds until the condition holds. Raises TooSlow."""
    began = time.monotonic()
    while not condition():
        if time.monotonic() - began > LIMIT_SECONDS:
            raise TooSlow(what)
        time.sleep(every_seconds)
    return time.monotonic() - began


def running(demo: DemoState, one: NodeState) -> set[str]:
    """Whom this node's broker sees running; empty while it does not answer."""
    rows = call(demo, one, monitor_account(demo), "GET", "/api/nodes?disable_stats=true&columns=name,running")
    return {row["name"] for row in rows if row.get("running")} if isinstance(rows, list) else set()


def monitor_account(demo: DemoState) -> Server:
    cookie = demo.secret_file("cookie").read_text().strip()
    return Server("", user=MONITOR_USER, password=monitor_password(Secret(cookie)).value)


def trust(demo: DemoState) -> ssl.SSLContext | None:
    """Return the context of a client that trusts the demo's CA, or None if the demo has no TLS."""
    return None if demo.tls is TlsMode.OFF else _trusting(demo.tls_file("ca").read_text())


@cache
def _trusting(ca: str) -> ssl.SSLContext:
    """Building one for each poll would take processor time from what is measured."""
    return ssl.create_default_context(cadata=ca)


def management(demo: DemoState, one: NodeState) -> http.client.HTTPConnection:
    if context := trust(demo):
        return http.client.HTTPSConnection(HOST, one.management_tls_port, timeout=ANSWER_SECONDS, context=context)
    return http.client.HTTPConnection(HOST, one.management_port, timeout=ANSWER_SECONDS)


def call(demo: DemoState, one: NodeState, account: Server, method: str, path: str, body: bytes | None = None) -> Any:
    """What this node's management API answers; None while it gives no usable answer."""
    token = b64encode(f"{account.user}:{account.password}".encode()).decode()
    connection = management(demo, one)
    try:
        headers = {"Authorization": f"Basic {token}", "Content-Type": "application/json"}
        connection.request(method, path, body, headers)
        answer = connection.getresponse()
        text = answer.read()
        return json.loads(text or b"{}") if answer.status < 300 else None
    except (OSError, ValueError, http.client.HTTPException):
        return None
    finally:
        connection.close()


def tls_listener(demo: DemoState, number: int) -> list[str]:
    """Return the lines of rabbitmq.conf that give a broker without a supervisor the demo's TLS, if it has that."""
    if demo.tls is TlsMode.OFF:
        return []
    files = {"cacertfile": "ca", "certfile": "member", "keyfile": "member"}
    prefixes = ("ssl_options", "management.ssl")
    return [
        *(f"{prefix}.{name} = {demo.tls_file(file)}" for prefix in prefixes for name, file in files.items()),
        f"listeners.ssl.default = {demo.node(number).amqps_port}",
        f"management.ssl.port = {demo.node(number).management_tls_port}",
    ]


def all_mutual(demo: DemoState) -> bool:
    return all(len(running(demo, one)) == demo.size for one in demo.nodes)


@dataclass(slots=True)
class Cluster:
    """A laid out demo; how its brokers are started is the difference between the two."""

    demo: DemoState
    owner: layout.Owner
    brokers: dict[int, ProcessId] = field(default_factory=dict)  # those of a cluster without supervisors

    @property
    def numbers(self) -> list[int]:
        return [one.number for one in self.demo.nodes]

    def name(self, number: int) -> str:
        return self.demo.node(number).name

    # Starting and ending

    def start_supervised(self) -> None:
        self.demo = acts.start_missing(self.demo, self.owner, lambda _words: None)

    def form_supervised(self) -> None:
        """All nodes, until they are members and provisioned."""
        self.start_supervised()
        watch.await_members(self.demo, self.numbers, lambda _words: None, FORM_SECONDS)

    def form_plain(self) -> None:
        """All nodes, until they are confirmed, with the same queues as the other cluster is provisioned with."""
        for number in self.numbers:
            self.start_plain(number)
        until(lambda: all_mutual(self.demo), "the plain cluster")
        definitions = (self.demo.directory / "definitions.json").read_bytes()
        until(lambda: self.ask(1, "POST", "/api/definitions", definitions) is not None, "the definitions")

    def start_plain(self, number: int) -> None:
        """`rabbitmq-server` alone, with RabbitMQ's own discovery: every node lists all three."""
        one = self.demo.node(number)
        node.prepare(self.demo, one, self.owner)
        home = self.demo.node_directory(number)
        account = monitor_account(self.demo)
        lines = [
            f"management.tcp.port = {one.management_port}",
            "default_vhost = /fog",
            f"default_user = {account.user}",
            f"default_pass = {account.password}",
            "default_user_tags.administrator = true",
            "cluster_partition_handling = pause_minority",
            "cluster_formation.peer_discovery_backend = classic_config",
            *(f"cluster_formation.classic_config.nodes.{n.number} = {n.name}" for n in self.demo.nodes),
            "log.console = true",
            *tls_listener(self.demo, number),
        ]
        layout.write(home / "conf.d" / "90-discovery.conf", "\n".join(lines) + "\n", self.owner, 0o600)
        cookie = self.demo.secret_file("cookie").read_text().strip()
        layout.write(home / ".erlang.cookie", cookie, self.owner, 0o400)
        settings = load(node.environment(self.demo, one), None)
        inherited = node.environment(self.demo, one)
        files = {name: inherited[name] for name in ("RABBITMQ_CONFIG_FILE", "RABBITMQ_CONFIG_FILES")}
        environment = broker_environment(settings, inherited, home / "conf.d", None) | files
        flags = environment.get("RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS", ""), *distribution.flags(settings.tls)
        environment["RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS"] = " ".join(flags)
        argv = [find_scripts(os.environ).path("rabbitmq-server")]
        self.brokers[number] = services.spawn(argv, environment, self.demo.log_file(number), home, self.owner)

    def kill_broker(self, number: int) -> None:
        broker = self.broker(number)
        proc.send([broker], signal.SIGKILL)
        proc.wait_gone([broker], 10)

    def kill_node(self, number: int) -> None:
        """The host is gone: SIGKILL of the broker and, where there is one, its supervisor, both at once."""
        supervisor = self.demo.node(number).supervisor
        proc.send([p for p in (supervisor, self.broker(number)) if p is not None], signal.SIGKILL)
        assert not node.kill(self.demo, number), "nothing survives SIGKILL"
        self.demo = self.demo.with_node(replace(self.demo.node(number), supervisor=None))

    def broker(self, number: int) -> ProcessId:
        broker = self.brokers.get(number) or broker_of(self.demo, number)
        assert broker is not None, "the broker runs"
        return broker

    def start_node(self, number: int) -> None:
        """Start it again, the way it was started before; returns at once."""
        if self.brokers:
            self.start_plain(number)
        else:
            self.demo = acts.start_supervisor(self.demo, number, self.owner)

    def end(self) -> None:
        acts.stop_everything(self.demo, lambda _words: None)

    # What it says

    def account(self) -> Server:
        """Who publishes, and looks at queues."""
        if self.brokers:
            return monitor_account(self.demo)
        return Server("", user=ADMIN_USER, password=self.demo.secret_file("admin").read_text().strip())

    def ask(self, number: int, method: str, path: str, body: bytes | None = None) -> Any:
        return call(self.demo, self.demo.node(number), self.account(), method, path, body)

    def quorum_queues(self, asked: int) -> list[dict[str, Any]]:
        """As this broker lists them; none while it does not answer."""
        rows = self.ask(asked, "GET", "/api/queues/%2Ffog?disable_stats=true&enable_queue_totals=true")
        return [row for row in rows if row.get("type") == "quorum"] if isinstance(rows, list) else []

    def has_replicas(self, asked: int, number: int) -> bool:
        """Is there, for this broker, a replica of every quorum queue online on that node?"""
        rows = self.quorum_queues(asked)
        return bool(rows) and all(self.name(number) in (row.get("online") or ()) for row in rows)

    def is_spread(self, asked: int) -> bool:
        """Do the leaders of the quorum queues stand evenly on all nodes?"""
        numbers = self.leaders(asked)
        return bool(numbers) and max(numbers) - min(numbers) <= 1

    def is_spread_enough(self, asked: int) -> bool:
        """By RabbitMQ's own measure, beyond which its command moves nothing: nobody leads more than his share."""
        numbers = self.leaders(asked)
        return bool(numbers) and max(numbers) <= math.ceil(sum(numbers) / len(numbers))

    def leaders(self, asked: int) -> list[int]:
        """How many quorum queues each node leads; nothing while one has no leader, or nobody answers."""
        rows = self.quorum_queues(asked)
        counts = Counter(str(row.get("leader")) for row in rows)
        numbers = [counts[self.name(number)] for number in self.numbers]
        return numbers if rows and sum(numbers) == len(rows) else []

    def make_whole(self) -> None:
        """All replicas are online; leaders that are not spread are, by RabbitMQ's own command."""
        until(self._all_replicas_are_online, "replicas that are online")
        until(self._spread_by_hand, "spread leaders", SPREAD_POLL_SECONDS)

    def _all_replicas_are_online(self) -> bool:
        return all(self.has_replicas(number % len(self.numbers) + 1, number) for number in self.numbers)

    def _spread_by_hand(self) -> bool:
        if self.is_spread_enough(1):
            return True
        self.ask(1, "POST", "/api/rebalance/queues", b"{}")  # refused while another one is under way
        return False

    def settings(self) -> Settings:
        """Those of an operator beside the first node."""
        environment = {**common_environment(self.demo), "RABBITMQ_NODENAME": self.name(1)}
        return load(environment, None, role="client")

    def store(self) -> RedisStore:
        return RedisStore(self.settings(), node=self.name(1), instance="bench")

    def redis(self) -> Any:
        """A client of its own, not by way of the store. To be closed by the caller."""
        password = self.demo.secret_file("redis").read_text().strip()
        return redis.Redis(host=HOST, port=self.demo.redis.port, password=password, decode_responses=True)

    def servers(self, *numbers: int) -> list[Server]:
        account = replace(self.account(), host=HOST, vhost="/fog", tls=self.demo.tls is not TlsMode.OFF)
        nodes = map(self.demo.node, numbers)
        return [replace(account, port=one.amqps_port if account.tls else one.amqp_port) for one in nodes]

    def ledger(self, *, queues: int, first: int) -> Ledger:
        """A load that counts every message, one publisher a node; its queues are declared through `first`."""
        order = [first, *(number for number in self.numbers if number != first)]
        return Ledger(
            Servers(self.servers(*order), tls=trust(self.demo)), queues=queues, publishers=len(order), prefix="bench"
        )


@contextmanager
def laid_out(size: int = 3, *, has_tls: bool = False, **more: str) -> Iterator[Cluster]:
    """A new directory with Redis and epmd running; everything is ended and removed afterwards.

    With `has_tls`, all connections use TLS, also those between the brokers.
    """
    owner = layout.find_owner()
    with tempfile.TemporaryDirectory(prefix="rmqcluster-bench-") as directory:
        Path(directory).chmod(0o755)
        link = Path(directory) / "demo"
        demo = acts.create(link, size, owner, more)
        if has_tls:
            demo = tls.from_the_start(setups.pinned(demo, owner), TlsMode.ONLY, owner)
        cluster = Cluster(demo, owner)
        try:
            cluster.demo = services.start_redis(cluster.demo, owner)
            cluster.demo = services.start_epmd(cluster.demo, owner)
            yield cluster
        finally:
            cluster.end()
            with suppress(FileNotFoundError):
                layout.remove(link)
