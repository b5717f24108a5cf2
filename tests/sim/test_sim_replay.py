"""A seed is a schedule: it replays to the same line, whatever Python's hash seed."""

import os
import subprocess
import sys
from multiprocessing.pool import ThreadPool
from pathlib import Path

import pytest

from tests.sim import batches
from tests.sim.faults import Options
from tests.sim.kernel import Violation
from tests.sim.run import Result, run_seed
from tests.support.common import PATIENCE_SECONDS, slow_after_first

ROOT = Path(__file__).resolve().parent.parent.parent


@pytest.mark.ci
def test_a_seed_replays_exactly() -> None:
    """The same seed gives the same trace twice in one process."""
    assert run_seed(17, tracing=True).lines == run_seed(17, tracing=True).lines


def test_different_seeds_differ() -> None:
    """Another seed is another schedule."""
    assert run_seed(17, tracing=True).lines != run_seed(18, tracing=True).lines


@pytest.mark.ci
@pytest.mark.parametrize("seed_count", slow_after_first([12, 40]))
def test_hash_order_does_not_matter(seed_count: int) -> None:
    """No decision and no fault depends on the order in which a set is walked."""

    def trace(hash_seed: str) -> bytes:
        environment = {**os.environ, "PYTHONHASHSEED": hash_seed}
        command = [sys.executable, "-m", "tests.sim", "--digest", str(seed_count)]
        return subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, timeout=600, check=True).stdout

    assert trace("1") == trace("2") != b""


@pytest.mark.ci
def test_the_command_runs_seeds_in_processes_of_its_own() -> None:
    argv = [sys.executable, "-m", "tests.sim", "--seeds", "2"]
    done = subprocess.run(argv, cwd=ROOT, capture_output=True, text=True, timeout=PATIENCE_SECONDS, check=True)

    assert done.stdout.startswith("2 seeds, 0 failed")


def test_failing_seeds_are_named(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> None:
    """Whoever runs many seeds learns which failed, a bug of the code under test among them, and the exit code is 1."""

    def run(seed: int) -> Result:
        assert seed != 7, "a bug"
        return Result(seed, Options(), Violation("S1", "two clusters") if seed == 12 else None, 1.0, 5, ())

    monkeypatch.setattr(batches, "run_seed", run)
    monkeypatch.setattr("multiprocessing.Pool", ThreadPool)  # new processes would not have that patch

    assert batches.run_many(0, 30) == 1
    assert "30 seeds, 2 failed (7, 12; make sim SEED=7 replays one)" in capsys.readouterr().out
    assert batches.run_many(20, 5) == 0
