"""A real demo whose management statistics hang: commands work without them, and `doctor` has the cure."""

import shlex

import pytest

from tests.support.clusters.typed_demo import typed_demo
from tests.support.common import PATIENCE_SECONDS, wait_until

pytestmark = [pytest.mark.broker, pytest.mark.slow, pytest.mark.timeout(600)]
# The processes that gather the statistics. The cache exists once the queues have been listed.
SUSPEND = "[sys:suspend(Name) || Name <- [management_worker_pool, rabbit_mgmt_db_cache_queues]]."


def orders(demo):
    [row] = [row for row in demo.json("--demo", "queues") if row["name"] == "orders"]
    return row


def management_finding(demo):
    [finding] = [row for row in demo.json("--demo", "doctor") if row["about"] == "management API"]
    return finding


def test_commands_work_and_the_cure_brings_the_statistics_back():
    with typed_demo(1) as demo:
        with demo.connection(1) as connection:
            channel = connection.channel()
            channel.confirm_delivery()
            channel.queue_declare("orders", durable=True, arguments={"x-queue-type": "classic"})
            channel.basic_publish("", "orders", b"kept", mandatory=True)
        wait_until(lambda: orders(demo)["consumers"] == 0, PATIENCE_SECONDS, "the statistics have the queue")
        demo.run("--demo", "shell", "rabbitmq", "--", "rabbitmqctl", "eval", SUSPEND)

        backup = str(demo.top / "backup.zip")
        assert "plugins is unknown" not in demo.run("--demo", "backup", backup, "--only", "definitions")
        demo.run("--demo", "restore", backup, "--yes")
        row = orders(demo)
        assert (row["ready"], row["consumers"]) == (1, None)
        assert "kept" in demo.run("--demo", "messages", "peek", "orders")

        finding = management_finding(demo)
        assert finding["level"] == "warn"
        cure = shlex.split(finding["mend"][finding["mend"].index("rabbitmqctl eval") :])
        with demo.connection(1) as connection:
            demo.run("--demo", "shell", "rabbitmq", "--", *cure)
            assert connection.channel().basic_get("orders")[2] == b"kept"
        assert management_finding(demo)["level"] == "ok"
        wait_until(lambda: orders(demo)["consumers"] == 0, PATIENCE_SECONDS, "the statistics are back")
