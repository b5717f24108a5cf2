"""The janitor sizes the window of a running Ra server, whose records it has to know."""

import os
import subprocess
from pathlib import Path

import pytest

from rmqcluster.broker import erlang
from rmqcluster.broker.version import find_scripts
from rmqcluster.cluster.core.versions import can_run_janitor
from tests.support.common import PATIENCE_SECONDS

SCRIPT = Path(__file__).with_name("window.escript")
JOB = erlang.DIRECTORY / "janitor" / "rmqcluster_janitor_window.erl"


@pytest.mark.ci
def test_only_a_backlog_of_large_messages_narrows_the_window(needs_erlang, tmp_path):
    scripts = find_scripts(os.environ)
    if not can_run_janitor(scripts.version):
        pytest.skip("this RabbitMQ has no janitor")
    command = ["escript", SCRIPT, JOB, scripts.directory.parent / "plugins", tmp_path]
    output = subprocess.check_output(command, text=True, timeout=PATIENCE_SECONDS, cwd=tmp_path)

    assert output.splitlines() == [
        "100 of 65536: 4096",
        "2000000 of 200: 4096",
        "10 of 16777216: 4",
        "1000 of 65536: 64",
        "unknown of 1: 64",  # A state that the job does not understand is left as it is.
        "0 of 0: 4096",
    ]
