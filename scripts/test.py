"""Runs the tests in three processes, since the simulations only compute and the others mostly wait.

The first failure of a part ends the others. Tests marked `slow` are left to `make test-slow`.
"""

import os
import signal
import subprocess
import sys
import tempfile
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import IO

sys.path.insert(0, str(Path(__file__).parent.parent))
from tests.inherited_signals import reset_signals

PYTEST = [sys.executable, "-m", "pytest", "-m", "not slow", "--durations=15"]
SIMULATED = ("tests/stack", "tests/sim", "tests/rollout", "tests/tasks/scheduling/test_task_world.py")
SIMULATIONS = [path for path in SIMULATED if Path(path).exists()]
CLUSTERS = "tests/integration"
# These do not use the shared cluster. Whichever part with brokers is done goes on with the next of them, longest first,
# so that both end at about the same time.
OWN_CLUSTER = ("cluster_start", "federation", "cluster_refusals", "cluster_growth", "cluster_ledger")
FOR_EITHER = [path for name in OWN_CLUSTER if Path(path := f"{CLUSTERS}/test_{name}.py").exists()]
# The port of a killed member looks free, so parts that run at once must not draw from the same range.
FRONT_PORTS, BACKGROUND_PORTS = "20000-25999", "26000-32000"
# The parts with brokers take longest, so the simulations get the time in which they wait.
WHEN_IDLE = ["nice", "-n", "10", "env", "PYTEST_TIMEOUT=1200"]
CLEAN_UP_SECONDS = 120.0


@dataclass
class Part:
    """One pytest after the other. Without `output` they write to the terminal."""

    ports: str
    output: IO[bytes] | None
    waiting: list[str]  # files, of which it takes the next when its pytest has passed


def main() -> int:
    reset_signals(pass_on_nohup=True)
    with ExitStack() as stack:
        waiting = list(FOR_EITHER)
        first_runs = (
            (Part(FRONT_PORTS, None, waiting), _without(*SIMULATIONS, CLUSTERS)),
            (Part(BACKGROUND_PORTS, _shown_at_the_end(stack), []), SIMULATIONS),
            (Part(BACKGROUND_PORTS, _shown_at_the_end(stack), waiting), [CLUSTERS, *_without(*FOR_EITHER)]),
        )
        running = {_start(stack, part, arguments): part for part, arguments in first_runs}
        try:
            return _first_failure(stack, running)
        except KeyboardInterrupt:  # the terminal has interrupted them too; a second signal would end their clean-up
            for process in running:
                _await_clean_up(process)
            return 128 + signal.SIGINT


def _first_failure(stack: ExitStack, running: "dict[subprocess.Popen[bytes], Part]") -> int:
    """Its exit code, or 0 when all have passed."""
    while running:
        ended = os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOWAIT)  # each test has a time limit
        assert ended is not None
        [process] = (process for process in running if process.pid == ended.si_pid)
        part = running.pop(process)
        if code := process.wait():
            return code
        if part.waiting:
            running[_start(stack, part, [part.waiting.pop(0)])] = part
    return 0


def _without(*paths: str) -> list[str]:
    return [f"--ignore={path}" for path in paths]


def _start(stack: ExitStack, part: Part, arguments: list[str]) -> "subprocess.Popen[bytes]":
    process = subprocess.Popen(
        [*(WHEN_IDLE if SIMULATIONS[0] in arguments else []), *PYTEST, *arguments],
        env={**os.environ, "TEST_PORTS": part.ports},
        stdout=part.output,
        stderr=subprocess.STDOUT,
    )
    stack.callback(_end, process)
    return process


def _shown_at_the_end(stack: ExitStack) -> IO[bytes]:
    output = stack.enter_context(tempfile.TemporaryFile())  # noqa: SIM115 - the stack closes it
    stack.callback(_show, output)
    return output


def _show(output: IO[bytes]) -> None:
    output.seek(0)
    sys.stdout.write(output.read().decode(errors="replace"))


def _end(process: "subprocess.Popen[bytes]") -> None:
    """As by Ctrl-C, so that its tests end what they began."""
    process.send_signal(signal.SIGINT)
    _await_clean_up(process)


def _await_clean_up(process: "subprocess.Popen[bytes]") -> None:
    try:
        process.wait(CLEAN_UP_SECONDS)
    except subprocess.TimeoutExpired:
        process.kill()
        process.wait()


if __name__ == "__main__":
    sys.exit(main())
