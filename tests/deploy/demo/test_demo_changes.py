"""Edit, then `up`: the real commands on real brokers."""

import json

import pytest

from rmqcluster.base.process.procfs import read_file
from rmqcluster.deploy.demo import clients, layout, tasks
from tests.support.clusters.typed_demo import lived_in_demo, typed_demo
from tests.support.common import PATIENCE_SECONDS, newest_series, wait_until
from tests.support.drivers.traffic import counted, goes_on

pytestmark = [pytest.mark.broker, pytest.mark.slow]
UP = ("--demo", "up")
REFUSED = "refused, and nothing was changed"


def heartbeat(value):
    return lambda text: text.replace("heartbeat = 60", f"heartbeat = {value}")


def with_plugin(name):
    return lambda text: text.replace("]", f",rabbitmq_{name}]")


def with_queue(text):
    found = json.loads(text)
    found["queues"].append({"vhost": "/fog", "name": "added", "durable": True, "arguments": {"x-queue-type": "quorum"}})
    return json.dumps(found)


def declare_stream(demo):
    with demo.connection(1) as connection:
        connection.channel().queue_declare("events", durable=True, arguments={"x-queue-type": "stream"})


def replicas(demo):
    """The members that have a replica of any queue."""
    return {node[:4] for queue in demo.json("--demo", "queues") for node in queue["replicas"]}


def test_an_edited_file_is_rolled_out():
    with typed_demo(1) as demo, demo.edited("rabbitmq.conf", heartbeat(30)):
        assert "rabbitmq.conf: heartbeat 60 -> 30" in demo.run(*UP, "--yes")
        assert demo.heartbeats() == [30]


@pytest.mark.timeout(2400)
def test_two_upgrades_and_scaling_lose_nothing():
    with lived_in_demo(3, "3.13") as demo, counted(demo.servers()) as ledger:
        with demo.killed_when(lambda said: "step 2 of" in said, *UP, "--rabbitmq", "4.1", "--yes"):
            wait_until(lambda: "-> 4.1" in str(demo.json("--demo", "status")["change"]), 10, "status names the change")
            second = [one for one in demo.state.nodes if one.setup.rabbitmq_series == "3.13"]
            wait_until(lambda: not all(one.is_up for one in second), PATIENCE_SECONDS, "the next member has stopped")
        demo.flush_redis()
        demo.run(*UP, "--rabbitmq", "auto")
        assert demo.series() == ["4.1"] * 3
        goes_on(ledger)

        before = demo.brokers()
        assert "needs your consent" in demo.run(*UP, "--rabbitmq", "4.2", code=1)  # to the flags of 4.1
        assert (demo.brokers(), demo.state.rabbitmq_series) == (before, "4.1")
        demo.run(*UP, "--rabbitmq", "4.2", "--yes")
        assert demo.series() == ["4.2"] * 3
        goes_on(ledger)

        assert "khepri_db" in demo.run("--demo", "finalize", "--yes")
        assert demo.json("--demo", "finalize", "--plan")["pending"] == []
        goes_on(ledger)

        with demo.killed_when(lambda _: len(demo.state.nodes) == 5, "--demo", "scale", "5"):
            pass
        assert "rmq5@localhost  http" in demo.run(*UP)
        assert replicas(demo) == {"rmq1", "rmq2", "rmq3", "rmq4", "rmq5"}
        ledger.use(clients.servers(demo.state).listed)
        goes_on(ledger)

        with demo.killed_when(
            lambda said: "move all replicas" in said.partition("step 1")[2], "--demo", "scale", "3", "--yes"
        ):
            wait_until(lambda: demo.json("--demo", "status")["operation"], PATIENCE_SECONDS, "replicas move")
        assert "rmq4@localhost  http" not in demo.run(*UP, "--yes")
        assert replicas(demo) == {"rmq1", "rmq2", "rmq3"}
        assert [one.number for one in demo.state.nodes] == [1, 2, 3]
        assert demo.json(*UP, "--plan")["steps"] == []


@pytest.mark.timeout(2400)
def test_what_would_fail_is_refused_or_rolled_back():
    with typed_demo(3, "4.2") as demo, counted(demo.servers()):
        before, record = demo.brokers(), demo.state
        assert "downgrade" in demo.run(*UP, "--rabbitmq", "4.1", "--yes", code=1).partition(REFUSED)[2]
        with demo.edited("rabbitmq.conf", heartbeat("sixty")):
            said = demo.run(*UP, "--yes", code=1).partition(REFUSED)[2]
        assert f"{demo.directory}/rabbitmq.conf line " in said
        assert "heartbeat" in said
        with demo.edited("enabled_plugins", with_plugin("shovle")):
            assert "rabbitmq_shovle" in demo.run(*UP, "--yes", code=1).partition(REFUSED)[2]
        with demo.edited("definitions.json", lambda text: text + "]"):
            assert "definitions.json" in demo.run(*UP, "--yes", code=1).partition(REFUSED)[2]
        with demo.connection(3) as connection:
            classic = {"x-queue-type": "classic", "x-queue-leader-locator": "client-local"}
            connection.channel().queue_declare("only.here", durable=True, arguments=classic)
        assert "only.here" in demo.run("--demo", "scale", "1", "--yes", code=1).partition(REFUSED)[2]
        assert (demo.brokers(), demo.state) == (before, record)

        # Only a boot finds that this port is taken.
        with demo.edited("rabbitmq.conf", lambda text: f"{text}listeners.tcp.more = 127.0.0.1:{record.redis.port}\n"):
            said = demo.run(*UP, code=69)
        assert str(record.redis.port) in said.partition(" failed: ")[2]
        assert "was rolled back, and serves again" in said
        assert sum(now != then for now, then in zip(demo.brokers(), before, strict=True)) == 1
        assert "already running" in demo.run(*UP)

        with demo.edited("rabbitmq.conf", heartbeat(30)):
            demo.run("--demo", "kill", "2")
            said = demo.run("--demo", "start", "2")
            assert "starts as it was" in said
            assert "HEALTHY" in said
            assert demo.heartbeats() == [60] * 3
            demo.run("--demo", "kill", "2")
            with demo.edited("definitions.json", with_queue), demo.edited("enabled_plugins", with_plugin("shovel")):
                assert "enabled_plugins: rabbitmq_shovel enabled" in demo.run(*UP)
            assert demo.heartbeats() == [30] * 3
            assert all("rabbitmq_shovel" in demo.plugins(number) for number in (1, 2, 3))
            assert "added" in [queue["name"] for queue in demo.json("--demo", "queues")]

        before = demo.brokers()
        assert "take effect only with" in demo.run("--demo", "restart")
        assert set(demo.brokers()).isdisjoint(before)
        assert demo.heartbeats() == [30] * 3


def test_a_skipped_series_is_refused_whether_or_not_the_demo_runs():
    with typed_demo(1, "3.10") as demo:
        before = demo.brokers()
        assert "3.10 -> 3.11" in demo.run(*UP, "--rabbitmq", "4.2", "--yes", code=1).partition(REFUSED)[2]
        assert demo.brokers() == before
        demo.run("--demo", "kill", "1")
        assert "3.10 -> 3.11" in demo.run(*UP, "--rabbitmq", "4.2", "--yes", code=1).partition(REFUSED)[2]
        demo.run(*UP)
        assert demo.series() == ["3.10"]


@pytest.mark.timeout(2400)
def test_tasks_follow_the_size_and_keep_their_data_while_stopped():
    def servers_of_worker():
        return read_file(demo.state.tasks["worker1"].process.pid, "environ").count(b"amqp://")

    submit = ("--demo", "task", "submit", "hello", "--payload", "Ada", "--wait")
    with typed_demo(1, newest_series()) as demo, counted(demo.servers()):
        declare_stream(demo)
        demo.run(*UP, "--tasks")
        assert "Hello, Ada!" in demo.run(*submit)
        demo.run("--demo", "scale", "3")
        ports = demo.state.ports()
        assert "Hello, Ada!" in demo.run(*submit)
        assert demo.state.tasks_size == 3
        assert layout.find_owner().name is None or servers_of_worker() == 3  # only root may read its environment

        demo.environment["TASKS"] = "no"
        demo.run("--demo", "up", "--nodes", "1", "--yes")
        assert tasks.processes(demo.state) == []
        del demo.environment["TASKS"]
        demo.run("--demo", "scale", "3")  # over the old volumes
        assert (tasks.processes(demo.state), demo.state.ports()) == ([], ports)
        assert replicas(demo) == {"rmq1", "rmq2", "rmq3"}
        demo.run(*UP, "--tasks")
        assert demo.run("--demo", "task", "list").count("succeeded") == 2
