"""A provisioning disconnects the clients that its plan names, and no others."""

import json
from contextlib import ExitStack, suppress

import pika
import pytest
from pika.exceptions import AMQPError, ConnectionClosedByBroker

from rmqcluster.broker.definitions.disconnections import closes_connections
from rmqcluster.deploy.demo.layout import shipped
from tests.support.clusters.cluster import HOST
from tests.support.common import PATIENCE_SECONDS, wait_until

pytestmark = pytest.mark.ci

SHIPPED = json.loads(shipped("definitions.json"))
PASSWORD = "the same throughout"
AFFECTED = {("widened", "/fog"), ("topical", "/fog"), ("evicted", "/fog")}
# These get a tag, permissions elsewhere, or a change in their other virtual host.
BYSTANDERS = {("retagged", "/fog"), ("invited", "/fog"), ("widened", "annex")}


def permission(user, vhost, read="^none$"):
    return {"user": user, "vhost": vhost, "configure": "", "write": "", "read": read}


def definitions(permissions, tagged=(), **sections):
    names = sorted({name for name, _ in AFFECTED | BYSTANDERS})
    users = [{"name": name, "password": PASSWORD, "tags": ["management"] * (name in tagged)} for name in names]
    vhosts = [*SHIPPED["vhosts"], {"name": "annex"}]
    return SHIPPED | {"vhosts": vhosts, "users": users, "permissions": permissions, **sections}


BEFORE = definitions([permission(*login) for login in sorted(AFFECTED | BYSTANDERS)])
AFTER = definitions(
    [
        *(permission(*login) for login in sorted(BYSTANDERS)),
        permission("invited", "annex"),
        permission("widened", "/fog", ".*"),
        permission("topical", "/fog"),
    ],
    tagged=["retagged"],
    topic_permissions=[{"user": "topical", "vhost": "/fog", "exchange": "amq.topic", "write": "", "read": "^a"}],
)


def is_served(connection):
    with suppress(ConnectionClosedByBroker):
        if connection.is_open:
            connection.channel().close()
    return connection.is_open


def close(connection):
    with suppress(AMQPError):
        connection.close()


def test_only_the_clients_that_the_plan_names_are_disconnected(formed, tmp_path):
    formed.heal()
    file = tmp_path / "definitions.json"

    def provision(content, option):
        file.write_text(json.dumps(content))
        options = ("--edits-only", "--remove-leftovers", "--json", option)
        return json.loads(formed.ask(1, "provision", "--file", str(file), *options))

    with ExitStack() as cleanup:
        cleanup.callback(provision, SHIPPED, "--yes")
        provision(BEFORE, "--yes")
        connections = {}
        for index, (user, vhost) in enumerate(sorted(AFFECTED | BYSTANDERS)):
            port = formed.demo.node(1 + index % 3).amqp_port
            login = pika.PlainCredentials(user, PASSWORD)
            connections[user, vhost] = pika.BlockingConnection(
                pika.ConnectionParameters(HOST, port, vhost, login, heartbeat=0)
            )
            cleanup.callback(close, connections[user, vhost])

        warnings = "\n".join(provision(AFTER, "--plan")["definitions"]["warnings"])
        named = {(user, vhost) for user, vhost in connections if f"account {user} in {vhost} " in warnings}
        version = formed.api(1, "/api/overview")[1]["rabbitmq_version"]
        assert named == (AFFECTED if closes_connections(version) else set())

        provision(AFTER, "--yes")
        wait_until(lambda: not any(is_served(connections[one]) for one in named), PATIENCE_SECONDS, "they are closed")
        assert {login for login, connection in connections.items() if not is_served(connection)} == named
