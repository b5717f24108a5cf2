"""The janitor paces a running Ra server, whose records it has to know."""

import os
import subprocess
from pathlib import Path

import pytest

from rmqcluster.broker import erlang
from rmqcluster.broker.version import find_scripts
from rmqcluster.cluster.core.versions import can_run_janitor
from tests.support.common import PATIENCE_SECONDS

SCRIPT = Path(__file__).with_name("pacing.escript")
pytestmark = pytest.mark.ci


@pytest.fixture(scope="module")
def results(needs_erlang, tmp_path_factory):
    scripts = find_scripts(os.environ)
    if not can_run_janitor(scripts.version):
        pytest.skip("this RabbitMQ has no janitor")
    data = tmp_path_factory.mktemp("ra")
    command = ["escript", SCRIPT, erlang.DIRECTORY / "janitor", scripts.directory.parent / "plugins", data]
    output = subprocess.check_output(command, text=True, timeout=PATIENCE_SECONDS, cwd=data)
    return dict(line.split(": ", 1) for line in output.splitlines())


@pytest.mark.parametrize(
    ("messages", "size", "window"),
    [(100, 2**16, 4096), (2_000_000, 200, 4096), (10, 2**24, 4), (1000, 2**16, 64), (0, 0, 4096)],
)
def test_only_a_backlog_of_large_messages_narrows_the_window(results, messages, size, window):
    assert results[f"{messages} of {size}"] == str(window)


def test_a_state_that_is_not_understood_is_left_as_it_is(results):
    assert results["unknown of 1"] == "64"


def test_a_log_that_waits_for_its_flush_is_noticed(results):
    assert results["flush behind"] == "[false,true,false]"


def test_only_a_replica_that_lacks_committed_entries_is_paused(results):
    assert (results["leaders paused"], results["followers paused"]) == ("[]", "[false,true]")


def test_a_pause_ends_even_if_the_flush_hangs(results):
    assert results["after a pause"] == "{pong,leader}"
