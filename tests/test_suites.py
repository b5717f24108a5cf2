"""How the tests are run: `scripts/test.py`, and the suites that it leaves out."""

import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest
from support import wait_until

ROOT = Path(__file__).parent.parent
PARTS = ("fast", "sim", "integration")
SECONDS = 60.0
ENDLESS_TEST = """
import pathlib, time

def test_until_told_to_fail():
    here = pathlib.Path(__file__).parent
    try:
        (here / "started").touch()
        while True:
            assert not (here / "fail").exists()
            time.sleep(0.02)
    finally:
        time.sleep(0.3)  # a clean-up that takes its time
        (here / "cleaned").touch()
"""
SHORT_TEST = """
import os, pathlib

def test_note_the_ports():
    with open("runs", "a") as runs:
        print(pathlib.Path(__file__).stem, os.environ["TEST_PORTS"], file=runs)
"""
WAITING_TEST = """
import pathlib, time

def test_until_the_others_have_run():
    deadline, runs = time.monotonic() + 50, pathlib.Path("runs")
    while not (runs.exists() and "test_cluster_ledger" in runs.read_text()):
        assert time.monotonic() < deadline
        time.sleep(0.02)
"""


@contextmanager
def running(project: Path) -> Iterator["subprocess.Popen[bytes]"]:
    """The runner, with one test under way in each part."""
    for part in PARTS:
        (project / "tests" / part).mkdir(parents=True)
        (project / "tests" / part / "test_it.py").write_text(ENDLESS_TEST)
    with subprocess.Popen(
        [sys.executable, ROOT / "scripts/test.py"],
        cwd=project,
        env={"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"},
        start_new_session=True,
    ) as runner:
        try:
            wait_until(lambda: all_have(project, "started"), SECONDS, "all parts run")
            yield runner
        finally:
            with suppress(ProcessLookupError):
                os.killpg(runner.pid, signal.SIGKILL)


def all_have(project: Path, name: str) -> bool:
    return all((project / "tests" / part / name).exists() for part in PARTS)


@pytest.mark.parametrize("part", PARTS)
def test_a_failure_of_any_part_ends_the_run(tmp_path: Path, part: str) -> None:
    """The exit code is 1, and the other parts have cleaned up."""
    with running(tmp_path) as runner:
        (tmp_path / "tests" / part / "fail").touch()

        assert runner.wait(SECONDS) == 1
        assert all_have(tmp_path, "cleaned")


def test_ctrl_c_lets_every_part_clean_up(tmp_path: Path) -> None:
    """No second signal cuts the clean-up short and leaves brokers running."""
    with running(tmp_path) as runner:
        os.killpg(runner.pid, signal.SIGINT)

        assert runner.wait(SECONDS) == 128 + signal.SIGINT
        assert all_have(tmp_path, "cleaned")


@pytest.mark.parametrize(
    ("busy", "idle", "ports"), [("fast", "integration", "26000-32000"), ("integration", "fast", "20000-25999")]
)
def test_the_part_that_is_done_takes_the_files_with_their_own_clusters(tmp_path, busy, idle, ports):
    """Each runs once, on ports that the busy part does not use."""
    files = {f"{busy}/test_busy": WAITING_TEST, f"{idle}/test_idle": SHORT_TEST, "sim/test_sim": "def test_it(): pass"}
    files |= {f"integration/test_cluster_{name}": SHORT_TEST for name in ("start", "ledger")}
    for name, text in files.items():
        (tmp_path / "tests" / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / "tests" / f"{name}.py").write_text(text)

    runner, environment = [sys.executable, ROOT / "scripts/test.py"], {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    subprocess.run(runner, cwd=tmp_path, env=environment, timeout=2 * SECONDS, check=True)

    names = ("test_idle", "test_cluster_start", "test_cluster_ledger")
    assert (tmp_path / "runs").read_text().splitlines() == [f"{name} {ports}" for name in names]


@pytest.mark.parametrize(
    "command",
    [*(f"pytest --collect-only tests/{name}" for name in ("matrix", "swarm", "versions")), "tests.chaos --help"],
)
def test_the_long_suites_can_be_imported(command: str) -> None:
    """A rename that breaks one of them shows in `make test`."""
    subprocess.run([sys.executable, "-m", *command.split()], cwd=ROOT, timeout=SECONDS, check=True)
