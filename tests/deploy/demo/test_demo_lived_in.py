"""Restarts and faults on a demo that has been lived in. Each test leaves it healthy."""

import os
import re
import signal
import subprocess
from contextlib import contextmanager

import pytest

from rmqcluster.base.timed_http import TimedConnection, ask
from rmqcluster.deploy.demo import node, proc, rabbitmq
from rmqcluster.deploy.demo.state import HOST
from tests.support.clusters.typed_demo import lived_in_demo
from tests.support.common import PATIENCE_SECONDS, newest_series, wait_until

pytestmark = [pytest.mark.broker, pytest.mark.slow, pytest.mark.timeout(2400)]


@pytest.fixture(scope="module")
def demo():
    with lived_in_demo(3, newest_series()) as lived_in:
        yield lived_in


def await_status(demo, condition, what):
    try:
        return wait_until(lambda: condition(status := demo.json("--demo", "status")) and status, PATIENCE_SECONDS, what)
    except AssertionError as error:
        raise AssertionError(f"{error}\n{demo.json('demo', 'status')}") from None


def await_healthy(demo):
    await_status(demo, lambda status: status["verdict"] == "healthy", "it is healthy again")


def as_printed(command):
    """In a shell that knows nothing of the test."""
    done = subprocess.run(["sh", "-c", command], env={"PATH": os.environ["PATH"]}, timeout=600, check=False)
    assert done.returncode == 0, command


@contextmanager
def suspended_log(demo, number):
    """That broker answers as usual, and writes no entry of any quorum queue."""

    def evaluate(expression):
        program, environment = rabbitmq.of_demo(demo.state), node.environment(demo.state, demo.state.node(number))
        subprocess.run([program.path("rabbitmqctl"), "eval", expression], env=environment, timeout=120, check=True)

    evaluate("sys:suspend(ra_log_wal).")
    try:
        yield
    finally:
        evaluate("sys:resume(ra_log_wal).")


def test_single_copies_are_shown_in_a_vhost_that_was_made_by_hand(demo):
    def await_count(**wanted):
        return await_status(demo, lambda status: wanted.items() <= (status["single_copies"] or {}).items(), str(wanted))

    def problems():
        return {row["name"]: row["problem"] for row in demo.json("--demo", "queues") if row["vhost"] == "shop"}

    rights = demo.home.api("GET", "permissions")
    with demo.home.channel() as channel:
        channel.queue_declare("leaves", durable=True, auto_delete=True)
        channel.queue_declare("mine", durable=True, exclusive=True)
        channel.basic_get("mail")
        wait_until(lambda: demo.home.api("GET", "queues/shop/mail").get("messages_unacknowledged"), 60, "it counts")
        await_count(queues=2, classic=2, messages=350, largest=["shop mail", "shop invoices"])
        await_healthy(demo)
        said, listed = demo.run("--demo", "status"), demo.run("--demo", "queues")
        channel.queue_delete("leaves")
    assert "2 durable queues have one copy only (2 classic), with 350 messages" in said
    assert "rmqcluster --demo convert --all --plan" in said
    assert "shop backlog" in listed
    assert "not shown" not in listed
    assert {name for name, problem in problems().items() if problem} == {"mail", "invoices"}
    for member in demo.state.nodes:
        for path, words in (("/metrics", "\nrmqcluster_queues_single_copy 2"), ("/", "one copy only")):
            assert words in ask(TimedConnection(HOST, member.http_port, timeout=30), "GET", path)[1].decode()

    mark = {"name": "rmqcluster_classic", "value": {"shop": ["mail", "inv*"], "none": [], "odd": {"a": 1}}}
    demo.home.api("POST", "definitions", {"global_parameters": [mark]})
    assert await_count(queues=0, on_purpose=2)["do"] == []
    assert not any(problems().values())
    demo.home.api("DELETE", "global-parameters/rmqcluster_classic")
    assert demo.home.api("GET", "permissions") == rights


def test_three_rolling_restarts_in_a_row_end_healthy(demo):
    for _ in range(3):
        said = demo.run("--demo", "restart")
        assert "HEALTHY" in said
        assert "STUCK" not in said


def test_a_follower_that_cannot_write_is_stuck(demo):
    leader = demo.home.api("GET", "queues/shop/idle.0")["leader"]
    follower = next(member for member in demo.state.nodes if member.name != leader)
    with suspended_log(demo, follower.number):
        with demo.home.channel() as channel:
            channel.confirm_delivery()
            channel.basic_publish("", "idle.0", b"not on the follower")
        status = await_status(demo, lambda status: "STUCK replicas" in str(status["reasons"]), "it is found")
        [restart] = [
            text for text in status["do"] if text.startswith(f"rule out overload, then restart {follower.name}")
        ]
        assert restart.endswith(f"--demo shell rabbitmq -- rabbitmqctl -n {follower.name} stop")
    await_healthy(demo)


@pytest.mark.proves("L6")
def test_frozen_brokers_are_unavailable(demo):
    brokers = demo.brokers()
    proc.send(brokers, signal.SIGSTOP)
    try:
        await_status(demo, lambda status: status["verdict"] == "unavailable", "no member is counted")
        await_status(demo, lambda status: not any(row["running"] for row in status["members"]), "all are noticed")
        assert demo.run("--demo", "status", code=2).startswith("UNAVAILABLE")
        assert demo.run("--demo", "health", code=2).count(": unresponsive") == 3
        for member in demo.state.nodes:
            metrics = ask(TimedConnection(HOST, member.http_port, timeout=30), "GET", "/metrics")[1].decode()
            assert 'rmqcluster_verdict{verdict="unavailable"} 1' in metrics
    finally:
        proc.send(brokers, signal.SIGCONT)
    await_healthy(demo)


def test_printed_commands_work(demo):
    demo.run("--demo", "drain", "rmq2@localhost", "--yes")
    [revive] = await_status(demo, lambda status: "revive" in str(status["do"]), "it is advised")["do"]
    as_printed(revive.removeprefix("to end the maintenance: "))
    demo.run("--demo", "kill", "3")
    as_printed(demo.json("--demo", "status")["do"][0].removeprefix("start rmq3@localhost: "))
    await_healthy(demo)


@pytest.mark.parametrize("victim", ["waiting", "restarted"])
def test_a_second_member_is_killed_during_a_restart(demo, victim):
    with demo.running("--demo", "restart") as (restart, output):
        wait_until(lambda: "step 2 of 3" in output(), PATIENCE_SECONDS, "the first member is back")
        first, second, last = re.findall(r"\d\. drain, restart and catch up rmq(\d)", output())
        wait_until(lambda: f"rmq{second}: " in output(), PATIENCE_SECONDS, "the second member is away")
        number = int(last if victim == "waiting" else first)
        node.kill(demo.state, number)
        demo.run("--demo", "start", str(number))
        code = restart.wait(PATIENCE_SECONDS * 3)
    if code:
        assert f"rmq{number} failed" in output()
        as_printed(output().rpartition("then type: ")[2])
    await_healthy(demo)
    assert demo.json("--demo", "up", "--plan")["steps"] == []
