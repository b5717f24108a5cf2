"""Accounts and certificates change on a real demo, and no broker restarts for that."""

import json
import re
import shutil
import subprocess

import pika
import pytest

from rmqcluster.base.config.settings import TlsMode
from rmqcluster.base.timed_http import login
from rmqcluster.deploy.demo.state import HOST
from tests.support.builders.broker_given import REPOSITORY
from tests.support.clusters.demo_checks import certificate, certificates_of
from tests.support.clusters.typed_demo import typed_demo
from tests.support.common import PATIENCE_SECONDS, newest_series, wait_until
from tests.support.drivers.traffic import counted, goes_on

pytestmark = [pytest.mark.broker, pytest.mark.slow, pytest.mark.timeout(1500)]
UP = ("--demo", "up")


@pytest.fixture(scope="module")
def demo():
    with typed_demo(3, newest_series(), mode=TlsMode.ONLY) as running:
        yield running


def connect(demo, number, user, password, vhost):
    tls = pika.SSLOptions(demo.servers().tls, "localhost")
    port = demo.state.node(number).amqps_port
    credentials = pika.PlainCredentials(user, password)
    return pika.BlockingConnection(pika.ConnectionParameters(HOST, port, vhost, credentials, ssl_options=tls))


def admitting(demo, user, password):
    """The members at which the application logs in to its own virtual host."""
    numbers = []
    for member in demo.state.nodes:
        try:
            connect(demo, member.number, user, password, user).close()
        except pika.exceptions.ProbableAuthenticationError:
            continue
        numbers.append(member.number)
    return numbers


def await_health(demo):
    wait_until(lambda: demo.json("--demo", "status")["verdict"] == "healthy", 3 * PATIENCE_SECONDS, "it is healthy")


def test_an_application_is_added_and_outlasts_members_that_never_heard_of_it(demo):
    brokers = demo.brokers()
    old_password = demo.state.secret_file("application").read_text().strip()
    with counted(demo.servers()) as ledger:
        demo.environment |= {"MQ_APP2_USER": "blog", "MQ_APP2_VHOST": "blog", "MQ_APP2_PASS": "canary-first"}
        assert [step["kind"] for step in demo.json(*UP, "--plan")["steps"]] == ["apply-definitions"]
        said = demo.run(*UP)
        assert "add account blog" in said
        assert admitting(demo, "blog", "canary-first") == [1, 2, 3]

        demo.environment["MQ_APP2_PASS"] = "canary-second"
        with demo.killed_when(lambda output: "step 1 of" in output, *UP):
            pass
        del demo.environment["MQ_APP2_PASS"]
        said += demo.run(*UP) + demo.run("--demo", "rotate", "MQ_APP1_PASS")
        assert demo.brokers() == brokers
        goes_on(ledger)
    new_password = demo.state.secret_file("application").read_text().strip()
    assert "canary" not in said + demo.run("--demo", "history")

    def assert_applied():
        assert admitting(demo, "blog", "canary-second") == admitting(demo, "app1", new_password) == [1, 2, 3]
        assert admitting(demo, "blog", "canary-first") == admitting(demo, "app1", old_password) == []
        plan = demo.json(*UP, "--plan")
        assert (plan["steps"], plan["differences"]) == ([], [])

    assert_applied()
    demo.run("--demo", "doctor", "--connect", "--account", "blog")

    for number in ("1", "2", "3"):  # so the lease moves too
        demo.run("--demo", "kill", number)
        if number == "3":
            shutil.rmtree(demo.state.node_directory(3) / "mnesia")
        demo.run("--demo", "start", number)
        await_health(demo)
    with connect(demo, 1, "admin", demo.state.secret_file("admin").read_text().strip(), "/fog") as connection:
        connection.channel().exchange_delete("system.fanout")  # makes the lease holder provision

        def is_back():
            try:
                connection.channel().exchange_declare("system.fanout", passive=True)
            except pika.exceptions.ChannelClosedByBroker:
                return False
            return True

        wait_until(is_back, 3 * PATIENCE_SECONDS, "the exchange is provisioned again")
    await_health(demo)
    assert_applied()
    assert "nothing to do" in demo.run("--demo", "provision")


def test_a_renewed_certificate_is_served_at_once(demo):
    brokers = demo.brokers()
    before = certificates_of(demo.state)
    with counted(demo.servers()) as ledger:
        assert "did not confirm" not in demo.run("--demo", "rotate", "certificates")
        assert before.isdisjoint(certificates_of(demo.state))
        ports = [port for member in demo.state.nodes for port in (member.amqps_port, member.management_tls_port)]
        assert before.isdisjoint(certificate(port, demo.state.tls_file("ca")) for port in ports)
        goes_on(ledger)
    assert demo.brokers() == brokers
    assert demo.json(*UP, "--plan")["steps"] == []


def test_the_manuals_read_only_login_sees_queues_and_changes_nothing(demo):
    section = (REPOSITORY / "docs/configure.md").read_text().partition("## Add a read-only login")[2]
    command, rows = re.findall(r"```\w*\n(.*?)```", section, re.DOTALL)[:2]
    printed = subprocess.run(["sh", "-ec", command], capture_output=True, text=True, check=True, timeout=60).stdout
    password, password_hash = (line.split()[-1] for line in printed.splitlines())
    added = json.loads("{" + rows.replace("HASH", password_hash).rstrip().rstrip(",") + "}")
    file = demo.directory / "definitions.json"
    file.write_text(json.dumps(json.loads(file.read_text()) | added))
    brokers = demo.brokers()
    demo.run(*UP)
    assert demo.brokers() == brokers

    def request(method, path, body=None):
        connection = demo.management()
        headers = {**login("viewer", password), "Content-Type": "application/json"}
        connection.request(method, f"/api/{path}", body and json.dumps(body), headers)
        with connection.getresponse() as response:
            answer = response.status, response.read()
        connection.close()
        return answer

    assert {queue["name"] for queue in json.loads(request("GET", "queues")[1])} >= {"dlq", "tasks.normal"}
    assert {request("GET", path)[0] for path in ("overview", "nodes", "connections", "queues/%2Ffog/dlq")} == {200}
    message = {"properties": {}, "routing_key": "dlq", "payload": "x", "payload_encoding": "string"}
    for method, path, body in (
        ("POST", "exchanges/%2Ffog/amq.default/publish", message),
        ("POST", "queues/%2Ffog/dlq/get", {"count": 1, "ackmode": "ack_requeue_false", "encoding": "auto"}),
        ("DELETE", "queues/%2Ffog/dlq/contents", None),
        ("DELETE", "queues/%2Ffog/dlq", None),
        ("PUT", "queues/%2Ffog/new", {"durable": True}),
        ("PUT", "policies/%2Ffog/new", {"pattern": "dlq", "definition": {"max-length": 1}}),
        ("PUT", "users/new", {"password": "x", "tags": ""}),
    ):
        status, answer = request(method, path, body)
        assert status in (401, 403) or b"ccess" in answer, (method, path, status, answer)
    refused = pytest.raises(pika.exceptions.ChannelClosedByBroker, match="ACCESS_REFUSED")
    with connect(demo, 1, "viewer", password, "/fog") as connection, refused:
        connection.channel().basic_get("dlq")
