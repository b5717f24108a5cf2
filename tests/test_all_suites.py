"""`make test-all`, on a small project with a file in several suites."""

import os
import signal
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

import pytest
from suites import catalog
from support import wait_until

from rmqcluster.demo import rabbitmq

TESTS = Path(__file__).parent
SECONDS = 120.0
SETTINGS = """
[tool.pytest.ini_options]
testpaths = ["tests"]
norecursedirs = ["matrix"]
markers = ["slow"]
"""
CONFTEST = """
import os, pathlib, time, pytest
from tests.suites.recorder import Recorder

def pytest_configure(config):
    if directory := os.environ.get("TEST_RESULTS"):
        config.pluginmanager.register(Recorder(config.rootpath, config.rootpath / directory))

@pytest.fixture(autouse=True)
def as_told(request):
    told, name = pathlib.Path("told"), request.node.name
    with (told / "ran").open("a") as ran:
        print(name, file=ran)
    if (told / f"skip-{name}").exists():
        pytest.skip("told so")
    try:
        while (told / f"hang-{name}").exists():
            time.sleep(0.02)
    finally:
        (told / f"left-{name}").touch()
    yield
    assert not (told / f"fail-{name}").exists(), "told to fail"
"""
FILES = {
    "pyproject.toml": SETTINGS,
    ".gitignore": "told\n.test-results\n__pycache__\n",
    "README.md": "",
    "product.py": "",
    "tests/__init__.py": "",  # or `tests.sim` would be this checkout's, which is on the path
    "tests/conftest.py": CONFTEST,
    "tests/test_both.py": "import pytest\ndef test_fast(): pass\n@pytest.mark.slow\ndef test_slow(): pass\n",
    "tests/matrix/test_a.py": "def test_a1(): pass\ndef test_a2(): pass\n",
    "tests/matrix/test_b.py": "def test_b(): 'README.md'\n",
    "tests/sim/__main__.py": "import os, sys; sys.exit(os.path.exists('told/fail-sim'))",
    "tests/mutants.py": "",
    "told/ran": "",
}


class Project:
    def __init__(self, root):
        self.root = root
        self.environment = {
            "PATH": os.environ["PATH"],
            "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
        }
        for name, text in FILES.items():
            (root / name).parent.mkdir(parents=True, exist_ok=True)
            (root / name).write_text(text)
        for name in ("suites", "inherited_signals.py"):
            (root / "tests" / name).symlink_to(TESTS / name)
        for words in (["init"], ["add", "."], ["-c", "user.name=t", "-c", "user.email=t@t", "commit", "-m", "t"]):
            subprocess.run(["git", *words], cwd=root, env=self.environment, capture_output=True, check=True)

    @contextmanager
    def start(self, *words, **variables):
        with subprocess.Popen(
            [sys.executable, "-m", *words],
            cwd=self.root,
            env=self.environment | variables,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        ) as process:
            try:
                yield process
            finally:
                process.terminate()

    def run(self, *words, program="tests.suites", **variables):
        """Its exit code, and the tests that it ran."""
        (self.root / "told/ran").write_text("")
        with self.start(program, *words, **variables) as process:
            self.said = process.communicate(timeout=SECONDS)[0]
        print(self.said)
        return process.returncode, sorted((self.root / "told/ran").read_text().split())

    def listed(self, standing):
        return sorted({line[10:].split()[1] for line in self.said.splitlines() if line.startswith(standing)})


@pytest.fixture
def project(tmp_path):
    return Project(tmp_path)


def test_every_suite_runs_once_and_only_what_failed_runs_again(project):
    for name in ("fail-test_slow", "fail-sim", "skip-test_b"):
        (project.root / "told" / name).touch()

    assert project.run("--jobs", "2") == (1, ["test_a1", "test_a2", "test_b", "test_fast", "test_slow"])
    assert project.listed("failing") == ["tests/sim/__main__.py", "tests/test_both.py"]
    assert project.listed("never run") == ["tests/matrix/test_b.py"]
    assert "told to fail" in (project.root / ".test-results/slow/test_both.txt").read_text()

    for name in ("fail-test_slow", "fail-sim", "skip-test_b"):
        (project.root / "told" / name).unlink()
    assert project.run() == (0, ["test_b", "test_slow"])
    assert "+" not in project.said, "the results are outside git"


def test_a_change_makes_stale_what_it_can_affect(project):
    assert project.run("matrix")[0] == 0
    for changed, stale in (("README.md", ["test_b"]), ("tests/matrix/test_a.py", ["test_a1", "test_a2"])):
        with (project.root / changed).open("a") as file:
            file.write("# changed\n")
        assert project.run("matrix") == (0, stale)

    (project.root / "product.py").write_text("# changed\n")
    assert project.run("matrix", "--skip-stale") == (0, [])
    assert project.listed("stale") == ["tests/matrix/test_a.py", "tests/matrix/test_b.py"]


def test_a_file_is_stale_when_a_test_file_that_it_imports_changes(project):
    for name, text in {"b": "from test_c import HELP", "c": "from test_d import HELP", "d": "HELP = 1"}.items():
        (project.root / f"tests/matrix/test_{name}.py").write_text(f"{text}\ndef test_{name}(): pass\n")
    assert project.run("matrix")[0] == 0

    (project.root / "tests/matrix/test_d.py").write_text("HELP = 2\ndef test_d(): pass\n")

    assert project.run("matrix") == (0, ["test_b", "test_c", "test_d"])


def test_a_run_on_another_platform_has_records_of_its_own(project):
    assert project.run("tests/matrix/test_b.py") == (0, ["test_b"])
    (project.root / "told/fail-test_b").touch()

    assert project.run("tests/matrix/test_b.py", RABBITMQ="3.13") == (1, ["test_b"])

    assert (project.root / ".test-results/RABBITMQ=3.13/matrix/matrix/test_b.txt").exists()
    assert project.run("tests/matrix/test_b.py", RABBITMQ=rabbitmq.DEFAULT_SERIES) == (0, [])


def test_an_interrupted_run_cleans_up_and_continues_with_the_unfinished_file(project):
    hang = project.root / "told/hang-test_b"
    hang.touch()
    with project.start("tests.suites", "matrix") as runner:
        try:
            wait_until(lambda: "test_b" in (project.root / "told/ran").read_text(), SECONDS, "the last test runs")
            runner.send_signal(signal.SIGTERM)
            assert runner.wait(SECONDS) == 128 + signal.SIGINT
            assert (project.root / "told/left-test_b").exists()
        finally:
            hang.unlink()

    assert project.run("matrix") == (0, ["test_b"])


@pytest.mark.parametrize("part", [["tests/matrix/test_a.py::test_a1"], ["tests/matrix/test_a.py", "-k", "a1"]])
def test_a_part_of_a_file_is_no_result(project, part):
    assert project.run(*part, program="pytest", TEST_RESULTS=".test-results") == (0, ["test_a1"])

    assert project.run("matrix", "--list") == (1, [])
    assert "tests/matrix/test_a.py" in project.listed("never run")


def test_its_choice_of_files_does_not_reach_a_make_that_a_test_runs(project):
    """ONLY is also a variable of `make restore`. Other variables, such as SUITE, are meant for the tests."""
    (project.root / "Makefile").write_text(
        f"outer:\n\t@{sys.executable} -m tests.suites $(ONLY)\ninner:\n\t@echo '[$(ONLY)] [$(SUITE)]' >told/variables\n"
    )
    (project.root / "tests/matrix/test_a.py").write_text(
        "import os\ndef test_a(): assert not os.system('make inner')\n"
    )
    make = ["make", "outer", "ONLY=tests/matrix/test_a.py", "SUITE=trixie"]

    subprocess.run(make, cwd=project.root, env=project.environment, timeout=SECONDS, check=True)

    assert (project.root / "told/variables").read_text() == "[] [trixie]\n"


def test_an_unknown_name_is_refused(project):
    assert project.run("tests/matrx") == (1, [])
    assert '"tests/matrx" is no suite' in project.said


def test_every_directory_that_pytest_skips_is_a_suite(pytestconfig):
    skipped = {name for name in pytestconfig.getini("norecursedirs") if (TESTS / name).is_dir()}

    assert skipped
    assert skipped <= set(catalog.BY_DIRECTORY)
    assert all((TESTS.parent / path).is_file() for path in catalog.PROGRAMS.values())
