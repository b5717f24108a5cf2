"""Definitions are applied to running brokers: the real commands on a real demo."""

import json
from contextlib import closing

import pika
import pytest

from rmqcluster.base.timed_http import login
from rmqcluster.cluster.status.model import Verdict
from rmqcluster.deploy.demo import clients
from tests.support.clusters.typed_demo import typed_demo
from tests.support.common import PATIENCE_SECONDS, wait_until

pytestmark = pytest.mark.broker
UP = ("--demo", "up")
DRIFT_SECONDS = 120
IN_FOG = {"vhost": "/fog"}
QUORUM = {"x-queue-type": "quorum"}
EXCHANGE = {**IN_FOG, "name": "shop", "type": "direct", "internal": True}
BINDING = {**IN_FOG, "source": "shop", "destination": "orders", "destination_type": "queue", "routing_key": "new"}
BINDINGS = "/api/bindings/%2Ffog/e/shop/q/orders"


def queue(name, **arguments):
    return {**IN_FOG, "name": name, "durable": True, "arguments": arguments}


def policy(name, ttl):
    return {**IN_FOG, "name": name, "pattern": f"^{name}$", "definition": {"message-ttl": ttl}}


class Operator:
    def __init__(self, demo):
        self.demo, self.file = demo, demo.directory / "definitions.json"
        self.shipped = json.loads(self.file.read_text())

    def write(self, **more):
        added = {section: [*self.shipped.get(section, []), *rows] for section, rows in more.items()}
        self.file.write_text(json.dumps(self.shipped | added))

    def api(self, path, method="GET", body=None):
        """None if there is no such thing."""
        admin = clients.servers(self.demo.state).listed[0]
        headers = login(admin.user, admin.password) | {"Content-Type": "application/json"}
        with closing(self.demo.management()) as connection:
            connection.request(method, path, body and json.dumps(body), headers)
            answer = connection.getresponse()
            content = answer.read()
        assert answer.status < 300 or answer.status == 404, content
        return json.loads(content) if answer.status == 200 else None

    def ttl(self, name):
        return self.api(f"/api/policies/%2Ffog/{name}")["definition"]["message-ttl"]

    def kind(self, name):
        return self.api(f"/api/queues/%2Ffog/{name}?disable_stats=true")["type"]

    def await_note(self, words):
        """`run` also checks that the exit code is that of a healthy cluster."""
        wait_until(lambda: words in self.demo.run("--demo", "status"), DRIFT_SECONDS, f"a status with: {words}")


@pytest.mark.slow
def test_edits_need_no_restart_and_outlive_one():
    with typed_demo(1) as demo:
        operator, before = Operator(demo), demo.brokers()
        topology = {"queues": [queue("orders", **QUORUM)], "exchanges": [EXCHANGE], "bindings": [BINDING]}
        with demo.connection(1) as connection:
            channel = connection.channel()
            operator.write(**topology, policies=[policy("orders", 1000), policy("raised", 1000), policy("old", 1000)])
            assert "add binding /fog shop -> orders (new)" in demo.run(*UP)

            operator.api("/api/policies/%2Ffog/raised", "PUT", policy("raised", 9000))
            operator.api("/api/users/worker1", "DELETE")
            operator.write(**topology, policies=[policy("orders", 2000), policy("raised", 1000)])
            said = demo.run(*UP)
            assert "change policy /fog orders: definition.message-ttl 1000 -> 2000" in said
            assert "drift: policy /fog raised: definition.message-ttl 9000 -> 1000" in said
            assert "leftover: policy /fog old" in said
            channel.queue_declare("orders", passive=True)
        assert demo.brokers() == before

        operator.api(f"{BINDINGS}/new", "DELETE")
        demo.run("--demo", "kill", "1")
        demo.run("--demo", "start", "1")
        assert "orders" not in (demo.state.files_directory(demo.state.node(1)) / "definitions.json").read_text()
        wait_until(lambda: operator.api(BINDINGS), DRIFT_SECONDS, "the binding is back")
        operator.await_note("3 differences from the definitions: account worker1")
        assert [operator.ttl(name) for name in ("orders", "raised", "old")] == [2000, 9000, 1000]

        operator.write(policies=[policy("raised", 1000)])
        demo.run(*UP, "--remove-leftovers", "--yes")
        assert (operator.ttl("raised"), operator.api("/api/users/worker1")["name"]) == (1000, "worker1")
        gone = ("policies/%2Ffog/old", "exchanges/%2Ffog/shop", "queues/%2Ffog/orders")
        assert [operator.api(f"/api/{path}") for path in gone] == [None] * 3


@pytest.mark.slow
@pytest.mark.timeout(900)
def test_members_with_different_files_agree_and_queues_are_converted():
    with typed_demo(3, quorum_vhosts="") as demo:
        operator = Operator(demo)
        operator.write(queues=[queue("orders"), queue("mail")])
        demo.run(*UP)
        with demo.connection(1) as connection:
            channel = connection.channel()
            channel.confirm_delivery()
            # The classic queue may be on the member that is killed next.
            channel.basic_publish("", "orders", b"kept", pika.BasicProperties(delivery_mode=2))

        demo.run("--demo", "kill", "2")
        demo.run(*UP)  # it starts with the new file
        assert (
            len({(demo.state.files_directory(one) / "definitions.json").read_text() for one in demo.state.nodes}) == 2
        )
        before = demo.brokers()

        operator.write(queues=[queue("orders", **QUORUM), queue("mail")])
        assert "needs your consent (converts queues" in demo.run(*UP, code=1)
        assert operator.kind("orders") == "classic"
        demo.run(*UP, "--yes")
        assert (operator.kind("orders"), operator.kind("mail")) == ("quorum", "classic")

        demo.run(*UP, "--quorum-vhosts", "all", "--yes")
        assert operator.kind("mail") == "quorum"
        assert demo.json(*UP, "--plan")["differences"] == []
        assert demo.brokers() == before
        with demo.connection(1) as connection:
            assert connection.channel().basic_get("orders", auto_ack=True)[2] == b"kept"

        operator.write(queues=[queue("orders", **QUORUM), queue("mail")], policies=[policy("bad", "soon")])
        assert "soon" in demo.run(*UP, code=1)
        wait_until(
            lambda: demo.json("--demo", "status")["verdict"] == Verdict.HEALTHY.value, PATIENCE_SECONDS, "it is healthy"
        )


@pytest.mark.slow
def test_a_new_cluster_begins_with_quorum_queues_and_takes_rows_of_every_kind():
    with typed_demo(1) as demo:
        operator = Operator(demo)
        operator.write(queues=[queue("orders", **{"x-max-priority": 50})])
        demo.run(*UP)
        with demo.connection(1) as connection:
            connection.channel().queue_declare("declared", durable=True)
        assert (operator.kind("orders"), operator.kind("declared")) == ("classic", "quorum")
        assert demo.json("--demo", "provision", "--plan")["definitions"]["rows"] == []

        rights = {"user": "shop", "vhost": "shop", "write": ".*", "read": ".*"}
        limit = {"pattern": "^x", "priority": 0, "apply-to": "queues", "definition": {"max-length": 5}}
        headers = {"source": "amq.match", "arguments": {"x-match": "all", "kind": "a", "n": 1}}
        vhosts = [{"name": "shop", "description": "a shop", "tags": ["a", "b"]}]
        operator.write(
            vhosts=vhosts,
            users=[{"name": "shop", "password": "canary", "tags": "management", "limits": {"max-channels": 9}}],
            permissions=[rights | {"configure": ".*"}],
            topic_permissions=[rights | {"exchange": "amq.topic"}],
            parameters=[
                {"vhost": "shop", "component": "operator_policy", "name": "short", "value": limit},
                {"vhost": "shop", "component": "vhost-limits", "name": "limits", "value": {"max-queues": 9}},
            ],
            global_parameters=[{"name": "region", "value": {"zones": ["a"], "more": {}}}],
            queues=[queue("orders", **{"x-max-priority": 50}), queue("log", **{"x-queue-type": "stream"})],
            bindings=[BINDING | headers],
        )
        assert "add account shop" in demo.run("--demo", "provision")
        assert operator.api("/api/users/shop") is None, "without --yes it only shows"
        assert "canary" not in demo.run("--demo", "provision", "--yes")
        assert demo.json("--demo", "provision", "--plan")["definitions"]["rows"] == []

        operator.write(vhosts=vhosts)
        demo.run("--demo", "provision", "--remove-leftovers", "--yes")
        remaining = demo.json("--demo", "provision", "--plan")["definitions"]["rows"]
        assert [row["name"] for row in remaining] == ["/fog log"], "only a stream is never removed"
        assert operator.kind("log") == "stream"
        assert operator.api("/api/global-parameters/region") is operator.api("/api/users/shop") is None
