"""The programs that evaluate expressions, against a bare Erlang node."""

import os
import subprocess

import pytest

from rmqcluster.broker.erlang import direct_call, evaluator
from rmqcluster.deploy.demo.tcp_ports import free_ports
from tests.support.common import child_process

pytestmark = pytest.mark.erlang
TICK_SECONDS = 4


@pytest.mark.ci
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


@pytest.mark.ci
@pytest.mark.parametrize(("option", "node"), [("-sname", "broker@localhost"), ("-name", "broker@127.0.0.1")])
def test_a_direct_call_prints_what_the_evaluator_prints(tmp_path, option, node):
    """The answer is longer than any string that Erlang sends in one piece."""
    port = str(free_ports(1)[0])
    environment = {"PATH": os.environ["PATH"], "HOME": str(tmp_path), "RABBITMQ_NODENAME": node, "ERL_EPMD_PORT": port}
    flags = "-start_epmd false -kernel inet_dist_use_interface {127,0,0,1}"
    broker = ["erl", "-noinput", option, node, *flags.split(), "-eval", 'io:format("up~n").']
    expression = 'Text = binary:copy(<<"x">>, 300000), base64:encode(Text).'

    def printed(argv, text):
        return subprocess.run(argv, env=environment, input=text, capture_output=True, timeout=60, check=True).stdout

    with (
        child_process(["epmd", "-address", "127.0.0.1", "-port", port]),
        child_process(broker, env=environment, stdout=subprocess.PIPE) as running,
    ):
        assert "up\n" in running.stdout
        direct = printed(*direct_call(node, expression))
        evaluated = printed(evaluator(node.partition("@")[2], flags), expression.encode())

    assert len(evaluated) > 400000
    assert direct.startswith(evaluated)
