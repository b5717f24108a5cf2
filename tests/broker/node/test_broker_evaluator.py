"""The helper node that evaluates expressions, against a bare Erlang node."""

import os
import shutil
import subprocess

import pytest

from rmqcluster.broker.erlang import evaluator
from rmqcluster.demo.tcp_ports import free_ports

pytestmark = pytest.mark.skipif(shutil.which("erl") is None, reason="Erlang is not installed")
TICK_SECONDS = 4


def test_an_expression_may_outlast_the_net_ticktime_of_its_broker(tmp_path):
    """A batch of growth is silent for that long, and must not end in `nodedown`."""
    environment = {"PATH": os.environ["PATH"], "HOME": str(tmp_path), "RABBITMQ_NODENAME": "broker@localhost"}
    flags = f"-start_epmd false -erl_epmd_port {free_ports(1)[0]} -kernel inet_dist_use_interface {{127,0,0,1}}"
    node = f"erl -noshell -sname broker@localhost {flags} -kernel net_ticktime {TICK_SECONDS}".split()
    until_closed = 'io:format("up~n"), io:get_line(""), halt().'
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen([*node, "-eval", until_closed], env=environment, **pipes) as broker:
        assert b"up\n" in broker.stdout
        slow = f"timer:sleep({1500 * TICK_SECONDS}), grown.".encode()
        done = subprocess.run(
            evaluator("localhost", flags), env=environment, input=slow, capture_output=True, timeout=60, check=False
        )

    assert done.stdout.splitlines()[-1:] == [b"grown"], done.stderr
