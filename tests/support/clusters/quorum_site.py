"""A vhost whose default is quorum, for the tests of what programs get there that name no type."""

from contextlib import ExitStack, contextmanager

import pika

from rmqcluster.base.config.settings import Secret
from rmqcluster.broker.http import ManagementClient, api_path
from rmqcluster.cluster.core.versions import is_older
from tests.support.common import PATIENCE_SECONDS, wait_until

VHOST = "untyped"


class Site:
    """A vhost whose default is quorum, and an application's connections to it."""

    def __init__(self, cluster, connections):
        self.cluster, self._connections = cluster, connections
        port = cluster.demo.node(1).management_port
        self.api = ManagementClient(f"127.0.0.1:{port}", "admin", Secret(cluster.secret("admin")))

    @contextmanager
    def connection(self, turn=0):
        """Connect to the members in turn."""
        member = self.cluster.demo.nodes[turn % len(self.cluster.numbers)]
        login = pika.PlainCredentials("app1", self.cluster.secret("application"))
        address = pika.ConnectionParameters("127.0.0.1", member.amqp_port, VHOST, login, heartbeat=0)
        with pika.BlockingConnection(address) as connection:
            yield connection

    def channel(self, turn=0, confirms=True):
        channel = self._connections.enter_context(self.connection(turn)).channel()
        if confirms:
            channel.confirm_delivery()
        return channel

    def set_policy(self, name, pattern, definition, scope="queues", priority=0, kind="policies"):
        row = {"pattern": pattern, "apply-to": scope, "priority": priority, "definition": definition}
        self.api.send("PUT", api_path(kind, VHOST, name), row)

    def policies(self):
        return {row["name"]: row for row in self.api.get(api_path("policies", VHOST))}

    def queues(self):
        return {row["name"]: row for row in self.api.get(api_path("queues", VHOST) + "?disable_stats=true")}

    def types(self):
        return {name: row["type"] for name, row in self.queues().items()}

    def await_settings(self, wanted):
        """Wait until their policies give these queues these settings, apart from a delivery limit."""

        def settings():
            queues, policies = self.queues(), self.policies()
            found = {name: policies.get(queues[name].get("policy"), {}).get("definition", {}) for name in wanted}
            return {name: {key: keys[key] for key in keys.keys() - {"delivery-limit"}} for name, keys in found.items()}

        wait_until(lambda: settings() == wanted, PATIENCE_SECONDS, f"the settings are {wanted}")

    def is_older(self, version):
        return is_older(self.api.get("/api/overview")["rabbitmq_version"], version)


@contextmanager
def new_site(cluster):
    with ExitStack() as connections:
        made = Site(cluster, connections)
        made.api.send("PUT", api_path("vhosts", VHOST), {"default_queue_type": "quorum"})
        rights = dict.fromkeys(("configure", "write", "read"), ".*")
        made.api.send("PUT", api_path("permissions", VHOST, "app1"), rights)
        yield made
    made.api.send("DELETE", api_path("vhosts", VHOST))
