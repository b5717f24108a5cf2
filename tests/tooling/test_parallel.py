"""How `make test` spreads the tests over its workers, and how it ends."""

import json
import os
import re
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

from tests.support.common import PATIENCE_SECONDS, wait_until

pytestmark = pytest.mark.release

ROOT = Path(__file__).parents[2]
IN_PARALLEL = re.search(r"^IN_PARALLEL := (.*)", (ROOT / "Makefile").read_text(), re.MULTILINE)[1].split()
PARTS = ("one", "other")
LONG_FILE = """
import pathlib, time, pytest

FILE = pathlib.Path(__file__)

@pytest.fixture(scope="session")
def server():
    yield
    time.sleep(%s)
    FILE.with_suffix(".cleaned").touch()

@pytest.mark.parametrize("number", range(300))
def test_until_told_to_fail(server, number):
    FILE.with_suffix(".started").touch()
    assert not FILE.with_suffix(".fail").exists()
    time.sleep(1)
"""
NOTING_FILE = """
import json, pytest
from rmqcluster.deploy.demo import tcp_ports

@pytest.fixture
def formed(): ...

def note(kind):
    with open("runs", "a") as runs:
        print(json.dumps([kind, tcp_ports.FIRST_PORT, tcp_ports.LAST_PORT]), file=runs)

def test_logic(): note("logic")

@pytest.mark.broker
def test_shared(formed): note("shared")

@pytest.mark.broker
def test_own(): note("own")

@pytest.mark.release
def test_long(): note("release")
"""


@contextmanager
def running(project: Path, text: str, *options: str) -> Iterator["subprocess.Popen[bytes]"]:
    """As `make test` does it, on two files with this text."""
    shutil.copy(ROOT / "tests/conftest.py", project)
    (project / "pytest.ini").write_text("[pytest]\nmarkers =\n broker\n release\n slow\n")
    for part in PARTS:
        (project / f"test_{part}.py").write_text(text)
    own = {"PYTHONPATH": str(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "TEST_PORTS": "20000-20399"}
    command = [sys.executable, "-m", "pytest", "-p", "xdist.plugin", "-x", "-m", "not slow", *IN_PARALLEL, *options]
    with subprocess.Popen(command, cwd=project, env=os.environ | own, start_new_session=True) as run:
        try:
            yield run
        finally:
            with suppress(ProcessLookupError):
                os.killpg(run.pid, signal.SIGKILL)


def all_have(project: Path, suffix: str) -> bool:
    return all((project / f"test_{part}.{suffix}").exists() for part in PARTS)


def test_a_failure_ends_the_run_and_every_worker_cleans_up(tmp_path):
    with running(tmp_path, LONG_FILE % 0, "--numprocesses=2") as run:
        wait_until(lambda: all_have(tmp_path, "started"), PATIENCE_SECONDS, "both files run")
        (tmp_path / "test_one.fail").touch()

        assert run.wait(PATIENCE_SECONDS) != 0
        assert all_have(tmp_path, "cleaned")


@pytest.mark.parametrize("send", [os.killpg, os.kill], ids=["ctrl-c", "kill"])
def test_an_interruption_lets_every_worker_clean_up(tmp_path, send):
    """The clean-up outlasts the five seconds after which xdist would interrupt it, and leave brokers running."""
    with running(tmp_path, LONG_FILE % 6, "--numprocesses=2") as run:
        wait_until(lambda: all_have(tmp_path, "started"), PATIENCE_SECONDS, "both files run")
        send(run.pid, signal.SIGINT)

        assert run.wait(PATIENCE_SECONDS) == pytest.ExitCode.INTERRUPTED
        assert all_have(tmp_path, "cleaned")


def test_two_workers_run_all_brokers_on_ports_of_their_own(tmp_path):
    with running(tmp_path, NOTING_FILE) as run:
        assert run.wait(PATIENCE_SECONDS) == 0

    runs = [json.loads(line) for line in (tmp_path / "runs").read_text().splitlines()]
    assert sorted(kind for kind, *_ in runs) == ["logic", "logic", "own", "own", "shared", "shared"]
    assert len({tuple(run) for run in runs if run[0] != "logic"}) == 2
    assert {(first, last) for _, first, last in runs} == {(first, first + 99) for first in range(20000, 20400, 100)}
