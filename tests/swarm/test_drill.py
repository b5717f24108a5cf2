"""`drill` on one host with one member, whose container a rotation replaces."""

import re
import signal
import subprocess
import sys

import pytest

from tests.support.common import wait_until
from tests.support.swarm.stack import MAKE_SECONDS, SERVE_SECONDS, Stack
from tests.support.swarm.swarms import Swarm
from tests.support.terminal import Terminal

pytestmark = pytest.mark.timeout(900)
DRILL = ("-m", "rmqcluster", "--stack", "fog", "drill", "--seconds", "900", "--queues", "1", "--publishers", "1")


@pytest.fixture(scope="module")
def stack(single: Swarm, tmp_path_factory: pytest.TempPathFactory) -> Stack:
    stack = Stack(single, tmp_path_factory.mktemp("stack"), RMQCLUSTER_SIZE="1", TASKS="no")
    stack.make("up")
    return stack


def test_a_drill_counts_through_a_rotation(stack: Stack) -> None:
    with Terminal(*DRILL, **stack.swarm.manager.environment()) as terminal:

        def confirmed() -> int:
            terminal._read()
            assert terminal.process.poll() is None, terminal.plain
            return max(map(int, re.findall(r"(\d+) confirmed", terminal.plain)), default=0)

        wait_until(confirmed, SERVE_SECONDS, "messages are confirmed")
        old = stack.secrets()["MQ_ADMIN_PASS"]
        rotated = stack.run_swarm("rotate", "MQ_ADMIN_PASS", "--yes")
        assert rotated.returncode == 0, rotated.stdout + rotated.stderr
        assert stack.secrets()["MQ_ADMIN_PASS"] != old
        before = confirmed()
        try:
            wait_until(lambda: confirmed() > before, SERVE_SECONDS, "messages are confirmed again")
            terminal.type("\x03")
            wait_until(lambda: terminal._read() or terminal.process.poll() is not None, SERVE_SECONDS, "it has counted")
            code = terminal.end()
        finally:
            print(terminal.plain)

    assert code == 0
    assert re.search(r"^lost +0\s*$", terminal.plain, re.M)
    assert not {old, stack.secrets()["MQ_ADMIN_PASS"]} & set(terminal.plain.split())
    _assert_nothing_left(stack)


def test_a_drill_that_is_ended_without_a_terminal_removes_its_queues(stack: Stack) -> None:
    variables = [f"{name}={value}" for name, value in stack.swarm.manager.environment().items()]
    command = ["env", *variables, sys.executable, *DRILL]
    with subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, text=True) as drill:
        try:
            assert "confirmed" in drill.stdout.readline()
            assert "drill" in _queues(stack)
        finally:
            drill.send_signal(signal.SIGTERM)
            drill.communicate(timeout=MAKE_SECONDS)

    _assert_nothing_left(stack)


def _queues(stack: Stack) -> str:
    host = stack.swarm.manager
    return host.docker("exec", stack.container("rabbitmq1", host), "rabbitmqctl", "list_queues", "-p", "/fog", "name")


def _assert_nothing_left(stack: Stack) -> None:
    assert "drill" not in _queues(stack)
    assert "one-shot" not in stack.swarm.manager.docker("service", "ls")
