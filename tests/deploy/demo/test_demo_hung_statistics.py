"""A real demo whose management statistics hang: commands work without them, and `doctor` has the cure."""

import json
import shlex
from contextlib import closing
from http.client import HTTPConnection

import pytest

from rmqcluster.deploy.demo.state import HOST
from tests.support.clusters.typed_demo import typed_demo
from tests.support.common import PATIENCE_SECONDS, wait_until

pytestmark = [pytest.mark.broker, pytest.mark.slow, pytest.mark.timeout(900)]
# The processes that gather the statistics. The cache exists once the queues have been listed.
SUSPEND = "[sys:suspend(Name) || Name <- [management_worker_pool, rabbit_mgmt_db_cache_queues]]."


def orders(demo):
    [row] = [row for row in demo.json("--demo", "queues") if row["name"] == "orders"]
    return row


def management_finding(demo):
    [finding] = [row for row in demo.json("--demo", "doctor") if row["about"] == "management API"]
    return finding


def evaluate(demo, expression):
    demo.run("--demo", "shell", "rabbitmq", "--", "rabbitmqctl", "eval", expression)


def queues_on_the_page(demo):
    """The list that the status page shows, or None while it is being read."""
    with closing(HTTPConnection(HOST, demo.state.node(1).http_port, timeout=PATIENCE_SECONDS)) as connection:
        connection.request("GET", "/queues")
        response = connection.getresponse()
        return json.load(response) if response.status == 200 else None


def assert_an_import_sees_the_disk_alarm_coming(demo):
    file = demo.top / "orders.jsonl"
    assert "does not say how far" not in demo.run("--demo", "messages", "export", "orders", str(file))
    evaluate(demo, "rabbit_disk_monitor:set_disk_free_limit(round(0.97 * rabbit_disk_monitor:get_disk_free())).")
    assert "too close to its alarm" in demo.run("--demo", "messages", "import", "orders", str(file), code=1)
    evaluate(demo, "rabbit_disk_monitor:set_disk_free_limit(50000000).")


def test_commands_work_and_the_cure_brings_the_statistics_back():
    with typed_demo(1) as demo:
        with demo.connection(1) as connection:
            channel = connection.channel()
            channel.confirm_delivery()
            channel.queue_declare("orders", durable=True, arguments={"x-queue-type": "classic"})
            channel.basic_publish("", "orders", b"kept", mandatory=True)
        wait_until(lambda: orders(demo)["consumers"] == 0, PATIENCE_SECONDS, "the statistics have the queue")
        evaluate(demo, SUSPEND)

        backup = str(demo.top / "backup.zip")
        assert "plugins is unknown" not in demo.run("--demo", "backup", backup, "--only", "definitions")
        demo.run("--demo", "restore", backup, "--yes")
        row = orders(demo)
        assert (row["ready"], row["consumers"]) == (1, None)
        assert "kept" in demo.run("--demo", "messages", "peek", "orders")
        assert_an_import_sees_the_disk_alarm_coming(demo)
        listed = wait_until(lambda: queues_on_the_page(demo), PATIENCE_SECONDS, "the page lists the queues")
        assert listed["statistics_hang"]
        assert [queue["name"] for queue in listed["single_replica"]].count("orders") == 1
        assert listed["leaderless"] == []

        finding = management_finding(demo)
        assert finding["level"] == "warn"
        cure = shlex.split(finding["mend"][finding["mend"].index("rabbitmqctl eval") :])
        with demo.connection(1) as connection:
            demo.run("--demo", "shell", "rabbitmq", "--", *cure)
            assert connection.channel().basic_get("orders")[2] == b"kept"
        assert management_finding(demo)["level"] == "ok"
        wait_until(lambda: orders(demo)["consumers"] == 0, PATIENCE_SECONDS, "the statistics are back")
