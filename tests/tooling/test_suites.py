"""The suites that `make test` leaves out."""

import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
SECONDS = 60.0


@pytest.mark.ci
@pytest.mark.parametrize(
    "command",
    [*(f"pytest --collect-only tests/{name}" for name in ("matrix", "swarm", "versions")), "tests.chaos --help"],
)
def test_the_long_suites_can_be_imported(command: str) -> None:
    """A rename that breaks one of them shows in CI."""
    subprocess.run([sys.executable, "-m", *command.split()], cwd=ROOT, timeout=SECONDS, check=True)
