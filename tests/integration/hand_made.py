"""Stock RabbitMQ on the volumes, names and ports of a test cluster: no supervisor, and none of our files."""

import json
from urllib.request import Request, urlopen

from rmqcluster.base.timed_http import login
from rmqcluster.broker.version import find_scripts
from rmqcluster.client import Server, Servers
from rmqcluster.deploy.demo import layout, node, proc, services
from tests.support.clusters.cluster import HOST, Cluster
from tests.support.common import PATIENCE_SECONDS, wait_until

OWNER, PASSWORD = "scheduler", "chosen by hand"  # a name that rmqcluster has an account of its own for
USER = "orders"  # an account that rmqcluster has no business with
BOOT_SECONDS = 3 * PATIENCE_SECONDS


class HandMade:
    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster

    def start(self, *numbers: int) -> None:
        cluster, boots = self._cluster, {}
        for number in numbers:
            one, home = cluster.demo.node(number), cluster.demo.node_directory(number)
            node.prepare(cluster.demo, one, cluster.owner)
            if not (home / ".erlang.cookie").exists():
                layout.write(home / ".erlang.cookie", cluster.secret("cookie"), cluster.owner, 0o600)
            settings = f"management.tcp.port = {one.management_port}\nlog.console = true\nnet_ticktime = 12\n"
            layout.write(home / "stock.conf", settings, cluster.owner)
            environment = cluster.environment(number) | {"RABBITMQ_CONFIG_FILE": str(home / "stock.conf")}
            argv = [find_scripts(environment).path("rabbitmq-server")]
            boots[number] = self._completed(number)
            services.spawn(argv, environment, cluster.demo.log_file(number), home, cluster.owner)
        for number in numbers:
            wait_until(lambda n=number: self._completed(n) > boots[n], BOOT_SECONDS, f"stock broker {number} boots")

    def _completed(self, number: int) -> int:
        return self._cluster.demo.log_file(number).read_bytes().count(b"Server startup complete")

    def form(self) -> None:
        """With `guest`, and an administrator whose name is also one of rmqcluster's accounts."""
        cluster = self._cluster
        self.start(*cluster.numbers)
        for number in cluster.numbers[1:]:
            cluster.ctl(number, "stop_app")
            cluster.ctl(number, "join_cluster", cluster.name(1))
            cluster.ctl(number, "start_app")
        everything = {"vhost": "/", "configure": ".*", "write": ".*", "read": ".*"}
        self.define(
            users=[{"name": name, "password": PASSWORD, "tags": "administrator"} for name in (OWNER, USER)],
            permissions=[{"user": name, **everything} for name in (OWNER, USER)],
        )

    def define(self, **sections: object) -> None:
        url = f"http://{HOST}:{self._cluster.demo.node(1).management_port}/api/definitions"
        headers = {**login("guest", "guest"), "Content-Type": "application/json"}
        with urlopen(Request(url, json.dumps(sections).encode(), headers), timeout=PATIENCE_SECONDS):
            pass

    def stop(self, number: int) -> None:
        self._cluster.ctl(number, "shutdown")
        assert not proc.end(node.processes(self._cluster.demo, number), term_seconds=PATIENCE_SECONDS)

    def servers(self) -> Servers:
        return Servers(Server(HOST, one.amqp_port, USER, PASSWORD, "/") for one in self._cluster.demo.nodes)

    def definitions(self, number: int) -> dict[str, object]:
        """As RabbitMQ's own tool exports them, with the rows of each section in one order."""
        found = json.loads(self._cluster.ctl(number, "export_definitions", "-", "--silent"))
        return {
            name: sorted(json.dumps(row, sort_keys=True) for row in rows) if isinstance(rows, list) else rows
            for name, rows in found.items()
        }
