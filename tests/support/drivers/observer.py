"""What a cluster shows through its driver: in Redis, in its members' reports, and in its brokers."""

import json
import socket
import urllib.error
import urllib.request
from collections import Counter
from collections.abc import Hashable, Mapping, Sequence
from typing import Any

from tests.support.drivers.driver import ANSWER_SECONDS, Driver

AMQP_HEADER = b"AMQP\x00\x00\x09\x01"
REPLICAS = 3
Row = Mapping[str, Any]


def members_in(report: Row) -> set[str]:
    """Those that are confirmed, registered and running, with a heartbeat."""
    return {
        row["node"]
        for row in report.get("members", ())
        if row.get("heartbeat_age_seconds") is not None
        and all(row.get(fact) is True for fact in ("registered", "mutual", "running"))
    }


class Observer:
    def __init__(self, driver: Driver) -> None:
        self._driver = driver

    # Redis. These raise redis.RedisError while it does not answer.

    def registered(self) -> set[str]:
        with self._driver.redis() as client:
            return set(client.smembers("rabbitmq:cluster:members"))

    def has_heartbeat(self, node: str) -> bool:
        with self._driver.redis() as client:
            return bool(client.exists(f"rabbitmq:node:{node}:heartbeat"))

    def master(self) -> str | None:
        return self._get("cluster:master")

    def lease_holder(self) -> str | None:
        return json.loads(self._get("monitor:lease") or "{}").get("node")

    def epoch(self) -> int:
        return int(json.loads(self._get("cluster:epoch") or "{}").get("value", 0))

    def operation(self) -> Row | None:
        return json.loads(self._get("cluster:operation") or "null")

    def last_event(self) -> str:
        """Where the history ends now; for `events`."""
        with self._driver.redis() as client:
            return next((position for position, _ in client.xrevrange("rabbitmq:events", count=1)), "0-0")

    def events(self, after: str, *kinds: str) -> list[Row]:
        """Oldest first; without `kinds`, all."""
        with self._driver.redis() as client:
            entries = client.xrange("rabbitmq:events", min=f"({after}")
        return [fields for _, fields in entries if not kinds or fields["kind"] in kinds]

    def rebalances(self, after: str) -> list[Row]:
        """The events with which one began. Only their text has the kind of operation."""
        return [event for event in self.events(after, "operation") if event["text"].startswith("rebalance")]

    def _get(self, key: str) -> str | None:
        with self._driver.redis() as client:
            return client.get(f"rabbitmq:{key}")

    # Supervisors. One that does not answer reports nothing.

    def report(self, by: str) -> Row:
        return self._driver.status(by) or {}

    def page(self, node: str, path: str) -> str:
        """Return what this supervisor answers to a GET, whatever the status. It needs a driver with `Links`."""
        supervisor = self._driver.supervisor(node)
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        try:
            with opener.open(f"http://{supervisor.host}:{supervisor.supervisor_port}/{path}", timeout=10) as answer:
                return answer.read().decode()
        except urllib.error.HTTPError as refusal:
            with refusal:
                return refusal.read().decode()

    def row(self, node: str, by: str | None = None) -> Row:
        """What `by`, or else the member itself, reports about `node`."""
        return next((row for row in self.report(by or node).get("members", ()) if row["node"] == node), {})

    def reasons(self, by: str, about: str = "") -> list[str]:
        return [reason for reason in self.report(by).get("reasons", ()) if about in reason]

    def is_member(self, node: str, by: str | None = None) -> bool:
        return node in members_in(self.report(by or node))

    # Brokers

    def brokers(self, nodes: Sequence[str] = ()) -> dict[str, Hashable | None]:
        """Equal to an earlier answer only if none of them was started again."""
        return {node: self._driver.broker_process(node) for node in nodes or self._driver.nodes()}

    def takes_clients(self, node: str) -> bool:
        """A proxy on the way would accept a connection too, so it has to answer."""
        server = self._driver.servers().listed[self._driver.nodes().index(node)]
        try:
            with socket.create_connection((server.host, server.port), ANSWER_SECONDS) as connection:
                connection.sendall(AMQP_HEADER)
                return bool(connection.recv(1))
        except OSError:
            return False

    def listed(self, by: str) -> set[str] | None:
        """The members that this broker lists; None while it does not answer."""
        try:
            return {row["name"] for row in self._driver.api(by, "nodes?columns=name")}
        except OSError:
            return None

    def running(self, by: str) -> set[str]:
        """The members that this broker sees running. Raises OSError."""
        rows = self._driver.api(by, "nodes?disable_stats=true&columns=name,running")
        return {row["name"] for row in rows if row["running"]}

    def is_united(self) -> bool:
        nodes = self._driver.nodes()
        try:
            return all(self.running(node) == set(nodes) for node in nodes)
        except OSError:
            return False

    def uses_khepri(self, by: str) -> bool:
        """Raises OSError. Ask before a fault: the answer waits for a silent member until the grace period ends."""
        return any(
            flag["name"] == "khepri_db" and flag["state"] == "enabled" for flag in self._driver.api(by, "feature-flags")
        )

    def has_forgotten_one(self, by: str) -> bool:
        """Unknown is not forgotten."""
        listed = self.listed(by)
        return listed is not None and listed != set(self._driver.nodes())

    def queues(self, by: str) -> list[Row]:
        """Of all virtual hosts. Raises OSError."""
        return list(self._driver.api(by, "queues?disable_stats=true&enable_queue_totals=true"))

    def quorum_queues(self, by: str) -> list[Row]:
        """Those whose leader can move. Raises OSError."""
        return [row for row in self.queues(by) if row.get("type") == "quorum" and len(row.get("members") or ()) > 1]

    def leaders(self, by: str, running: Sequence[str]) -> dict[str, int]:
        """How many queues each of `running` leads. Raises OSError."""
        counts = Counter(row.get("leader") for row in self.quorum_queues(by))
        return {node: counts[node] for node in running}

    def is_balanced(self, running: Sequence[str]) -> bool:
        """Every queue has its leader on one of `running`, and none leads two more than another."""
        try:
            leaders = Counter(row.get("leader") for row in self.quorum_queues(running[0]))
        except OSError:
            return False
        counts = [leaders[node] for node in running]
        return max(counts) - min(counts) <= 1 and leaders.keys() <= set(running)

    def has_replicas(self, by: str, queues: Sequence[str]) -> bool:
        """These quorum queues have all their replicas, and no replica of any other is offline."""
        try:
            rows = self.quorum_queues(by)
        except OSError:
            return False
        online = {row["name"]: len(row.get("online") or ()) for row in rows}
        wanted = min(REPLICAS, len(self._driver.nodes()))
        are_online = all(set(row.get("online") or ()) >= set(row["members"]) for row in rows)
        return are_online and all(online.get(name, 0) >= wanted for name in queues)

    def homes_of_classic_queues(self, by: str) -> set[str]:
        """Raises OSError."""
        return {row["node"] for row in self.queues(by) if row.get("type") == "classic" and row.get("durable")}
