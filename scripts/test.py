"""Runs the tests in three processes, since the simulations only compute and the others mostly wait.

The first failure of a part ends the others. Tests marked `slow` are left to `make test-slow`.
"""

import os
import signal
import subprocess
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path
from typing import IO

sys.path.insert(0, str(Path(__file__).parent.parent))
from tests.inherited_signals import reset_signals

PYTEST = [sys.executable, "-m", "pytest", "-m", "not slow", "--durations=15"]
# The output of these two parts is shown when they have ended.
SIMULATED = ("tests/stack", "tests/sim", "tests/rollout", "tests/tasks/scheduling/test_task_world.py")
SIMULATIONS = [path for path in SIMULATED if Path(path).exists()]
CLUSTERS = "tests/integration"
# These share no cluster with others, and run in front so that both parts with brokers take about as long.
OWN_CLUSTER = ("cluster_ledger", "cluster_growth", "cluster_mnesia", "cluster_upgrades")
IN_FRONT = [f"{CLUSTERS}/test_{name}.py" for name in OWN_CLUSTER]
# The port of a killed member looks free, so parts that run at once must not draw from the same range.
FRONT_PORTS, BACKGROUND_PORTS = "20000-25999", "26000-32000"
# The parts with brokers take longest, so the simulations get the time in which they wait.
WHEN_IDLE = ["nice", "-n", "10", "env", "PYTEST_TIMEOUT=1200"]
CLEAN_UP_SECONDS = 120.0


def main() -> int:
    reset_signals(pass_on_nohup=True)
    with ExitStack() as stack:
        elsewhere = {str(path) for path in Path(CLUSTERS).glob("test_*.py")} - set(IN_FRONT)
        parts = [_start(stack, _without(*SIMULATIONS, *elsewhere), FRONT_PORTS, None)]
        for paths in (SIMULATIONS, [CLUSTERS]):
            output = stack.enter_context(tempfile.TemporaryFile())
            stack.callback(_show, output)
            parts.append(_start(stack, [*paths, *_without(*IN_FRONT)], BACKGROUND_PORTS, output))
        try:
            return _first_failure(parts)
        except KeyboardInterrupt:  # the terminal has interrupted them too; a second signal would end their clean-up
            for part in parts:
                _await_clean_up(part)
            return 128 + signal.SIGINT


def _first_failure(parts: "list[subprocess.Popen[bytes]]") -> int:
    """Its exit code, or 0 when all have passed."""
    running = {part.pid: part for part in parts}
    while running:
        ended = os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOWAIT)  # each test has a time limit
        assert ended is not None
        if code := running.pop(ended.si_pid).wait():
            return code
    return 0


def _without(*paths: str) -> list[str]:
    return [f"--ignore={path}" for path in paths]


def _start(stack: ExitStack, arguments: list[str], ports: str, output: IO[bytes] | None) -> "subprocess.Popen[bytes]":
    part = subprocess.Popen(
        [*(WHEN_IDLE if SIMULATIONS[0] in arguments else []), *PYTEST, *arguments],
        env={**os.environ, "TEST_PORTS": ports},
        stdout=output,
        stderr=subprocess.STDOUT,
    )
    stack.callback(_end, part)
    return part


def _show(output: IO[bytes]) -> None:
    output.seek(0)
    sys.stdout.write(output.read().decode(errors="replace"))


def _end(part: "subprocess.Popen[bytes]") -> None:
    """As by Ctrl-C, so that its tests end what they began."""
    part.send_signal(signal.SIGINT)
    _await_clean_up(part)


def _await_clean_up(part: "subprocess.Popen[bytes]") -> None:
    try:
        part.wait(CLEAN_UP_SECONDS)
    except subprocess.TimeoutExpired:
        part.kill()
        part.wait()


if __name__ == "__main__":
    sys.exit(main())
