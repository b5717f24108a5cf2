"""The reader of a quorum queue's state, on RabbitMQ's own state machines.

During an upgrade, a queue keeps the machine version of its oldest member. So the earlier versions are tried too.
"""

import os
import subprocess
from pathlib import Path

import pytest

from rmqcluster.broker import erlang
from rmqcluster.broker.version import find_scripts
from tests.support.common import PATIENCE_SECONDS

SCRIPT = Path(__file__).with_name("fifo_states.escript")
pytestmark = pytest.mark.ci


@pytest.fixture(scope="module")
def answers(needs_erlang):
    """By case, the set of the machine versions' results."""
    plugins = find_scripts(os.environ).directory.parent / "plugins"
    command = ["escript", SCRIPT, erlang.DIRECTORY / "shared/rmqcluster_fifo.erl", plugins]
    results = {}
    for line in subprocess.check_output(command, text=True, timeout=PATIENCE_SECONDS).splitlines():
        _, case, result = line.split(" ", 2)
        results.setdefault(case.removesuffix(":"), set()).add(result)
    if not results:
        pytest.skip("this RabbitMQ's quorum queues are older than machine version 7")
    return results


@pytest.mark.parametrize(
    ("case", "result"), [("held", "[[1]]"), ("next", "[2,3]"), ("dead", "{0,none}"), ("total", "4")]
)
def test_each_machine_version_is_asked_through_its_own_module(answers, case, result):
    assert answers[case] == {result}


def test_held_ready_and_delayed_messages_are_all_listed(answers):
    assert answers["all"] == {"[1,2,3,4]"}


def test_an_unknown_layout_is_not_read(answers):
    assert answers["longer"] == {"fails"}
