"""A test that fails in a shared cluster never spoils the next one; tried with clusters that are numbers."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
CONFTEST = """
import itertools
import pytest
from tests.support.clusters.shared import pytest_runtest_makereport, shared

COUNT = itertools.count(1)

class Numbered:
    def __init__(self):
        self.number = next(COUNT)
        print("made", self.number, flush=True)

    def close(self):
        print("closed", self.number, flush=True)

@pytest.fixture
def formed(request):
    return shared(request, Numbered, pytest.Session)

@pytest.fixture
def own(request):
    return shared(request, Numbered)

@pytest.fixture
def fails_before(formed):
    raise OSError

@pytest.fixture
def fails_after(formed):
    yield
    raise OSError
"""
MODULE = """
def test_one(formed): print("used", formed.number)
def test_two(formed): print("used", formed.number); assert False
def test_three(formed): print("used", formed.number)
def test_four(fails_before): pass
def test_five(formed): print("used", formed.number)
def test_six(formed, fails_after): pass
def test_seven(formed, own): print("used", formed.number, own.number)
"""
NEXT_MODULE = """
def test_eight(formed, own): print("used", formed.number, own.number)
"""


@pytest.mark.ci
def test_after_a_failure_the_next_test_gets_a_new_cluster(tmp_path: Path) -> None:
    """Whether the test, its set-up or its clean-up failed; passing tests share one, and each is closed in the end.

    One that is shared by a module ends with it.
    """
    (tmp_path / "conftest.py").write_text(CONFTEST)
    (tmp_path / "test_module.py").write_text(MODULE)
    (tmp_path / "test_next_module.py").write_text(NEXT_MODULE)
    done = subprocess.run(
        [
            sys.executable,
            "-m",
            "pytest",
            "-s",
            "-q",
            "--tb=no",
            "-p",
            "no:cacheprovider",
            "--rootdir",
            tmp_path,
            tmp_path,
        ],
        env={**os.environ, "PYTHONPATH": str(ROOT)},
        cwd=tmp_path,
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    words = done.stdout.replace(".", "").replace("F", "").replace("E", "").splitlines()
    told = [line for line in words if line.startswith(("made", "used", "closed"))]

    assert told == [
        *("made 1", "used 1", "used 1", "closed 1"),
        *("made 2", "used 2", "closed 2"),
        *("made 3", "used 3", "closed 3"),
        *("made 4", "made 5", "used 4 5", "closed 5"),
        *("made 6", "used 4 6", "closed 6", "closed 4"),
    ], done.stdout + done.stderr
