"""A command that needs the demo says how to start it."""

import os
from dataclasses import replace

import pytest

from rmqcluster.base.config.table import SCHEDULER_ADDRESS
from rmqcluster.base.process.procfs import identify
from rmqcluster.deploy.demo import state
from rmqcluster.deploy.demo.state import DemoState, NodeState, ServiceState
from tests.support.redis_server import free_port

START = "rmqcluster --demo up\n"


@pytest.fixture
def stopped(bare, tmp_path):
    (tmp_path / ".demo/secrets").mkdir(parents=True)
    node = NodeState(1, free_port(), free_port(), free_port(), free_port())
    services = ServiceState(free_port()), ServiceState(free_port())
    demo = DemoState(
        "id", tmp_path / ".demo", 1, (node,), *services, {SCHEDULER_ADDRESS.name: f"127.0.0.1:{free_port()}"}
    )
    for name in state.SECRETS:
        demo.secret_file(name).write_text(f"the-secret-value-of-{name}")
    state.save(demo)
    return demo


@pytest.mark.parametrize(
    "line",
    [
        *("queues", "queues --json", "history", "drain rmq1", "pause", "wait --timeout 0.1", "convert --all --plan"),
        *("finalize --plan", "backup saved.zip", "messages peek orders", "purge --all --yes"),
    ],
)
def test_a_stopped_demo(stopped, run, line):
    code, out, err = run("--demo", *line.split())

    assert (code, START in out) == (69, False)
    assert "the demo is stopped" in err
    assert err.endswith(START)


@pytest.mark.parametrize("line", ["ui", "health", "health --json", "status"])
def test_a_report_on_a_stopped_demo_says_once_how_to_start_it(stopped, run, line):
    code, out, err = run("--demo", *line.split())

    assert code == 2
    assert (out + err).count(START) == 1


def test_the_part_that_is_stopped_is_named_and_a_running_demo_is_not_called_stopped(stopped, run):
    with_member = stopped.with_node(replace(stopped.node(1), supervisor=identify(os.getpid())))
    redis = replace(stopped.redis, process=identify(os.getpid()))

    state.save(with_member)
    assert "the demo's Redis is stopped" in run("--demo", "history")[2]
    state.save(replace(stopped, redis=redis))
    assert "the demo's members are stopped" in run("--demo", "queues")[2]
    state.save(replace(with_member, redis=redis))
    code, _, err = run("--demo", "queues")
    assert (code, START in err) == (69, False)
