"""The suites that `make test` leaves out."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
SECONDS = 280.0
PLANTED = {
    "pytest.ini": "[pytest]\nnorecursedirs = tests/*\nmarkers = slow\n",
    "tests/matrix/test_import.py": "import moved_away",
    "tests/page/test_browser.py": "from playwright.sync_api import Page\ndef test_it(renamed_page: Page): pass",
    "tests/demo/test_fixture.py": (
        "import pytest\n@pytest.fixture\ndef cluster(renamed_broker): pass\n"
        "@pytest.mark.slow\ndef test_it(cluster): pass"
    ),
    "tests/demo/test_patch.py": "def test_it(monkeypatch):\n    monkeypatch.setattr('cluster.SECONDS', 1)",
    "tests/demo/test_late.py": "def test_it():\n    from rmqcluster.errors import MovedAway",
}
SOUND = """
import pytest

@pytest.mark.parametrize("size", [1])
def test_it(request, monkeypatch, size):
    from rmqcluster import errors
    monkeypatch.setattr("sys.stdin", None)
    monkeypatch.setattr("sys.new", None, raising=False)
"""

pytestmark = pytest.mark.ci


def run(module: str, *words: str, root: Path = ROOT, **variables: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", module, *words]
    environment = {**os.environ, **variables}
    return subprocess.run(command, cwd=root, env=environment, capture_output=True, text=True, timeout=SECONDS)


def test_every_test_can_start() -> None:
    """A rename that breaks a test of a later level shows in CI."""
    check = run("tests.suites.startable")

    assert check.returncode == 0, check.stdout + check.stderr


def test_chaos_can_be_imported() -> None:
    check = run("tests.chaos", "--help")

    assert check.returncode == 0, check.stderr


@pytest.mark.parametrize(
    ("name", "complaint"),
    [
        ("tests/matrix/test_import.py", "No module named 'moved_away'"),
        ("tests/page/test_browser.py", "test_browser.py::test_it needs the fixture renamed_page"),
        ("tests/demo/test_fixture.py", "test_fixture.py::test_it needs the fixture renamed_broker"),
        ("tests/demo/test_patch.py", "test_patch.py:2 names cluster.SECONDS"),
        ("tests/demo/test_late.py", "test_late.py:2 names rmqcluster.errors.MovedAway"),
    ],
)
def test_a_test_that_cannot_start_is_found(tmp_path: Path, name: str, complaint: str) -> None:
    for path, text in {"pytest.ini": PLANTED["pytest.ini"], "tests/test_sound.py": SOUND, name: PLANTED[name]}.items():
        (tmp_path / path).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / path).write_text(text)

    check = run("tests.suites.startable", root=tmp_path, PYTHONPATH=str(ROOT), PYTEST_DISABLE_PLUGIN_AUTOLOAD="1")

    assert check.returncode == 1
    assert complaint in check.stdout
    assert [line for line in check.stdout.splitlines() if "test_sound" in line] == ["tests/test_sound.py: 1"]
