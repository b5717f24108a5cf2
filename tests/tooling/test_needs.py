"""Which tests a command line selects, and when RabbitMQ is looked for."""

import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.common import PATIENCE_SECONDS

pytestmark = pytest.mark.release

TESTS = Path(__file__).parents[1]
SOURCE = """
import pytest
from tests.support import needs

@pytest.fixture
def server(needs_redis): needs.assert_declared("redis")

@pytest.fixture
def client(server): ...

def test_logic(): ...

def test_undeclared():
    with pytest.raises(AssertionError, match="needs_redis"):
        needs.assert_declared("redis")

def test_store(client): ...

@pytest.mark.ci
def test_long(): ...

@pytest.mark.release
def test_longer(): ...
"""


@pytest.fixture
def run_pytest(tmp_path):
    """In a project for which no RabbitMQ can be had."""
    (tmp_path / "tests/integration").mkdir(parents=True)
    shutil.copy(TESTS / "conftest.py", tmp_path / "tests")
    (tmp_path / "pytest.ini").touch()
    (tmp_path / "tests/test_all.py").write_text(SOURCE)
    (tmp_path / "tests/integration/test_cluster.py").write_text("def test_cluster(): ...")
    variables = {
        "PATH": "",
        "PYTHONPATH": str(TESTS.parent),
        "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
        "RABBITMQ": "none",
    }

    def run(arguments):
        command = [sys.executable, "-m", "pytest", "-rp", *arguments.split()]
        return subprocess.run(
            command, cwd=tmp_path, env=variables, capture_output=True, text=True, timeout=PATIENCE_SECONDS, check=False
        )

    return run


@pytest.mark.parametrize(
    ("arguments", "passed"),
    [
        ("", "logic undeclared"),
        ("tests", "logic undeclared"),
        ("-m redis", "store"),
        ("-k long", "long longer"),
        ("tests/test_all.py", "logic undeclared store long longer"),
        ("tests/integration --collect-only", ""),
    ],
)
def test_a_bare_run_takes_the_quick_tests_and_any_other_what_it_names(run_pytest, arguments, passed):
    result = run_pytest(arguments)

    assert result.returncode == 0, result.stdout + result.stderr
    assert re.findall(r"^PASSED .*::test_(\w+)", result.stdout, re.M) == passed.split()


@pytest.mark.parametrize("workers", ["", "-p xdist.plugin -n 1"])
def test_a_run_that_needs_rabbitmq_says_why_it_has_none(run_pytest, workers):
    result = run_pytest(f"tests/integration {workers}")

    assert result.returncode != 0
    assert '"none" is not a supported RabbitMQ series' in result.stdout + result.stderr
    assert "INTERNALERROR" not in result.stdout + result.stderr
