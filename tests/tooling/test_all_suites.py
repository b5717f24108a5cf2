"""`make test-all` and `make test-release`, on a small project with a file in several suites."""

import os
import re
import signal
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

import pytest

from rmqcluster.deploy.demo import rabbitmq
from tests.suites import catalog, schedule
from tests.suites.catalog import Case
from tests.suites.results import Checkout, Result, Results, wall_seconds
from tests.support.common import wait_until

pytestmark = pytest.mark.release

TESTS = Path(__file__).parents[1]
SECONDS = 120.0
SETTINGS = """
[tool.pytest.ini_options]
testpaths = ["tests"]
norecursedirs = ["matrix", "robustness"]
markers = ["slow", "release", "smoke", "alone", "opt_in", "xdist_group"]
"""
CONFTEST = """
import os, pathlib, time, pytest
from tests.suites.recorder import Recorder

def pytest_configure(config):
    if directory := os.environ.pop("TEST_RESULTS", None):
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
    if (told / f"crash-{name}").exists():
        os._exit(1)
    yield
    assert not (told / f"fail-{name}").exists(), "told to fail"
"""
SIDE_BY_SIDE = """
import os, pathlib, time, pytest

@pytest.mark.parametrize("cluster", [pytest.param(name, marks=pytest.mark.xdist_group(name)) for name in "ab"])
def test_meet(cluster):
    told, deadline = pathlib.Path("told"), time.monotonic() + 60
    (told / os.environ["TEST_PORTS"]).touch()
    while len(list(told.glob("1*"))) < 2:
        assert time.monotonic() < deadline
        time.sleep(0.02)
"""
RELEASE_TEST = "import pytest\n@pytest.mark.release\ndef test_{}(): pass\n"
# The first test uses up the time. It does so in the plugin, so that no test here depends on a clock.
USES_UP_THE_TIME = """
import pathlib, pytest
from tests.suites.plugin import LAST_START

@pytest.fixture(scope="module", autouse=True)
def cluster(pytestconfig):
    assert pytestconfig.stash[LAST_START] < float("inf")
    pytestconfig.stash[LAST_START] = 0
    yield
    pathlib.Path("told/cluster-ended").touch()

def test_a1(): pass
def test_a2(): pass
"""
FILES = {
    "pyproject.toml": SETTINGS,
    ".gitignore": "told\n.test-results\n__pycache__\n",
    "Makefile": f"test:\n\t@{sys.executable} -m pytest -m 'not slow' --exitfirst $(WORKERS)\n",
    "README.md": "",
    "product.py": "",
    "rmqcluster/__init__.py": '__version__ = "1"\n',
    "tests/__init__.py": "",  # or `tests.sim` would be this checkout's, which is on the path
    "tests/conftest.py": CONFTEST,
    "tests/test_both.py": "import pytest\ndef test_fast(): pass\n@pytest.mark.slow\ndef test_slow(): pass\n",
    "tests/matrix/test_a.py": "def test_a1(): pass\ndef test_a2(): pass\n",
    "tests/matrix/test_b.py": "import pytest\n@pytest.mark.release\ndef test_b(): 'README.md'\n",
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
        for name in ("suites", "support"):
            (root / "tests" / name).symlink_to(TESTS / name)
        self.git("init", "--quiet")
        self.commit()

    def git(self, *words):
        return subprocess.check_output(["git", *words], cwd=self.root, env=self.environment, text=True).strip()

    def commit(self):
        self.git("add", ".")
        self.git("-c", "user.name=t", "-c", "user.email=t@t", "commit", "-m", "t")
        return self.git("rev-parse", "--short=8", "HEAD")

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
        lines = (self.root / ".test-results/report.txt").read_text().splitlines()
        return sorted(line[10:].split()[1] for line in lines if line.startswith(standing))

    def write(self, name, text):
        (self.root / name).parent.mkdir(exist_ok=True)
        (self.root / name).write_text(text)


@pytest.fixture
def project(tmp_path):
    return Project(tmp_path)


def test_every_suite_runs_once_and_only_what_failed_runs_again(project):
    for name in ("fail-test_slow", "fail-sim", "skip-test_b"):
        (project.root / "told" / name).touch()

    assert project.run("--jobs", "2") == (1, ["test_a1", "test_a2", "test_b", "test_fast", "test_slow"])
    assert project.listed("failing") == ["tests/sim/__main__.py", "tests/test_both.py::test_slow"]
    assert project.listed("skipped") == ["tests/matrix/test_b.py::test_b"]
    assert "told to fail" in Path(re.search(r"why: (.*test_slow.*)", project.said)[1]).read_text()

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
    assert project.listed("stale") == [f"tests/matrix/test_{name[0]}.py::test_{name}" for name in ("a1", "a2", "b")]


def test_a_run_on_another_platform_has_records_of_its_own(project):
    assert project.run("tests/matrix/test_b.py") == (0, ["test_b"])
    (project.root / "told/fail-test_b").touch()

    assert project.run("tests/matrix/test_b.py", RABBITMQ="3.13") == (1, ["test_b"])

    assert "/.test-results/RABBITMQ=3.13/matrix/test_b." in project.said
    assert project.run("tests/matrix/test_b.py", RABBITMQ=rabbitmq.NEWEST) == (0, [])


def test_an_interrupted_run_cleans_up_and_continues_with_the_unfinished_test(project):
    hang = project.root / "told/hang-test_a2"
    hang.touch()
    with project.start("tests.suites", "matrix") as runner:
        try:
            wait_until(lambda: "test_a2" in (project.root / "told/ran").read_text(), SECONDS, "the second test runs")
            runner.send_signal(signal.SIGTERM)
            assert runner.wait(SECONDS) == 128 + signal.SIGINT
            assert (project.root / "told/left-test_a2").exists()
        finally:
            hang.unlink()

    assert project.run("matrix") == (0, ["test_a2", "test_b"])


def test_what_a_plain_pytest_has_proved_is_not_repeated(project):
    assert project.run("tests/matrix", "-k", "a1", program="pytest", TEST_RESULTS=".test-results") == (0, ["test_a1"])
    assert project.run("tests/matrix", "--setup-only", program="pytest", TEST_RESULTS=".test-results")[0] == 0

    assert project.run("matrix") == (0, ["test_a2", "test_b"])


def test_the_fast_suite_is_recorded_and_resumed_under_xdist(project):
    source = "import pytest\npytestmark = pytest.mark.xdist_group('g')\ndef test_good(): pass\ndef test_crash(): pass\n"
    (project.root / "tests/test_more.py").write_text(source)
    workers = "-p xdist.plugin -n 2 --dist loadgroup --max-worker-restart 0"
    (project.root / "told/crash-test_crash").touch()
    assert project.run("tests/test_more.py", WORKERS=workers) == (1, ["test_crash", "test_good"])
    assert project.listed("failing") == ["tests/test_more.py::test_crash"]

    (project.root / "told/crash-test_crash").unlink()
    assert project.run("fast", WORKERS=workers) == (0, ["test_crash", "test_fast"])


def test_the_fast_suite_goes_on_after_a_failure(project):
    (project.root / "tests/test_more.py").write_text("def test_more(): pass")
    (project.root / "told/fail-test_fast").touch()

    assert project.run("fast") == (1, ["test_fast", "test_more"])


def test_the_release_suite_passes_only_without_skips_and_on_a_commit(project):
    (project.root / "told/skip-test_b").touch()
    assert project.run("--release") == (1, ["test_b", "test_fast"])
    assert re.search(r"^skipped .*::test_b .*: told so$", project.said, re.M)
    assert re.search(r"NOT passed on \w+: of 2 tests, 1 skipped", project.said)

    (project.root / "told/skip-test_b").unlink()
    (project.root / "README.md").write_text("changed")
    assert project.run("--release") == (1, ["test_b"])
    assert "not committed" in project.said

    commit = project.commit()
    assert project.run("--release") == (0, [])
    assert f"has passed on {commit}: 2 tests" in project.said

    (project.root / "product.py").write_text("# changed")
    project.commit()
    assert project.run("--release", "matrix") == (1, ["test_b"])
    assert "of 2 tests, 1 stale" in project.said


def test_a_fix_needs_ci_and_its_subject_also_during_the_first_pass(project):
    project.write("tests/test_other.py", RELEASE_TEST.format("other"))
    project.write("tests/matrix/test_broken.py", RELEASE_TEST.format("broken"))
    project.write("told/fail-test_broken", "")
    first = project.commit()
    assert project.run("--release") == (1, ["test_b", "test_broken", "test_fast", "test_other"])

    (project.root / "told/fail-test_broken").unlink()
    project.write("product.py", "# fixed")
    fixed = project.commit()
    assert project.run("--release", "--fix") == (2, [])
    assert project.run("--release", "--fix", "tests/matrix/test_b.py") == (0, ["test_b", "test_broken", "test_fast"])
    assert f"has passed on {fixed}: 4 tests in " in project.said
    assert f"last passed on {fixed}: fast (1), matrix (2)\n  last passed on {first}: slow (1)" in project.said


def test_the_release_suite_runs_in_parts_and_takes_over_what_ci_has_recorded(project):
    project.write(catalog.SMOKE_FILE, "import pytest\n@pytest.mark.slow\ndef test_smoke(): pass\n")
    project.write("tests/demo/test_other.py", RELEASE_TEST.format("other"))
    project.commit()
    assert project.run("--release", "slow-demo") == (1, ["test_other"])

    project.write("tests/demo/test_other.py", RELEASE_TEST.format("other") + "# edited")
    project.commit()
    assert project.run("--release", "slow-demo", "--skip-stale") == (1, [])
    assert project.run("--release", "--skip-ci") == (1, ["test_b"])
    assert "still to pass: fast (1), robustness (1)" in project.said

    of_ci = ("tests/test_both.py::test_fast", catalog.SMOKE_FILE)
    assert project.run(*of_ci, program="pytest", TEST_RESULTS=".test-results")[0] == 0
    assert project.run("--release") == (0, [])


def test_a_pass_of_the_previous_release_does_not_count(project):
    assert project.run("--release")[0] == 0
    project.write("rmqcluster/__init__.py", '__version__ = "2"\n')
    project.commit()

    assert project.run("--release", "--skip-stale") == (0, ["test_b", "test_fast"])


def test_only_clean_ancestors_with_the_version_of_now_are_of_this_release(project):
    previous = Checkout(project.root).commit
    project.write("rmqcluster/__init__.py", '__version__ = "2"\n')
    first = project.commit()
    project.write("product.py", "# given up")
    abandoned = project.commit()
    project.git("reset", "--hard", first)
    project.write("rmqcluster/__init__.py", '"""Edited."""\n__version__ = "2"\n')
    latest = project.commit()

    commits = [previous, first, f"{first}+", abandoned, latest, "0badc0de", ""]
    assert list(filter(Checkout(project.root).is_of_this_release, commits)) == [first, latest]


def test_a_run_out_of_time_ends_its_cluster_and_the_next_begins_with_the_oldest(project):
    timed = ("tests/matrix/test_a.py", "--minutes", "60")
    project.write("tests/matrix/test_a.py", USES_UP_THE_TIME)
    assert project.run(*timed) == (0, ["test_a1"])
    assert (project.root / "told/cluster-ended").exists()
    assert project.listed("never run") == ["tests/matrix/test_a.py::test_a2"]

    project.write("product.py", "# changed")
    assert project.run(*timed)[0] == 0
    assert (project.root / "told/ran").read_text().split() == ["test_a2", "test_a1"]


def test_no_job_begins_when_the_time_is_up(project):
    assert project.run("matrix", "sim", "--minutes", "1e-9") == (0, [])
    assert "running" not in project.said
    assert "The time is up" in project.said


def test_a_failing_test_is_reported_with_its_last_pass(project):
    passed_on = Checkout(project.root).commit
    assert project.run("tests/matrix/test_b.py")[0] == 0
    project.write("product.py", "# broken")
    project.write("told/fail-test_b", "")
    broken = project.commit()

    for _ in range(2):  # the second run compacts a record that ends with a failure
        assert project.run("tests/matrix/test_b.py", "--minutes", "60") == (1, ["test_b"])

    assert re.search(rf"^failing .* on {broken};  last passed \d+-\d\d-\d\d on {passed_on}", project.said, re.M)


def test_opt_in_tests_run_only_when_they_are_asked_for(project):
    marks = "import pytest\npytestmark = [pytest.mark.opt_in, pytest.mark.xdist_group('mnesia')]\n"
    project.write("tests/matrix/test_a.py", f"{marks}def test_a1(): pass\ndef test_a2(): pass\n")

    assert project.run("matrix") == (0, ["test_b"])
    assert project.listed("never run") == []
    assert project.run("matrix", "--opt-in", "--list") == (1, [])
    assert len(project.listed("never run")) == 2
    assert project.run("tests/matrix/test_a.py::test_a1") == (0, ["test_a1"])
    assert project.run("matrix@mnesia") == (0, ["test_a2"])


def test_two_clusters_of_one_file_run_side_by_side_on_ports_of_their_own(project):
    (project.root / "tests/matrix/test_a.py").write_text(SIDE_BY_SIDE)

    assert project.run("tests/matrix/test_a.py", "--jobs", "2", TEST_PORTS="1000-1999")[0] == 0

    assert {path.name for path in (project.root / "told").glob("1*")} == {"1000-1499", "1500-1999"}


def test_a_suite_that_cannot_be_collected_has_not_passed(project):
    (project.root / "tests/matrix/test_a.py").write_text("import missing_browser")
    project.commit()

    assert project.run("--release") == (1, ["test_fast"])
    assert "missing_browser" in project.said
    assert project.listed("never run") == ["tests/matrix"]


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
    skipped = {Path(path).name for path in pytestconfig.getini("norecursedirs") if (TESTS / Path(path).name).is_dir()}

    assert skipped
    assert skipped <= set(catalog.BY_DIRECTORY)
    assert all((TESTS.parent / path).is_file() for path in catalog.PROGRAMS.values())


def test_a_few_files_of_the_fast_suite_run_without_collecting_the_others():
    cases = [Case(f"tests/test_{number}.py::test") for number in range(schedule.FEW_FILES + 1)]

    assert schedule.Job("fast", cases[:2]).command == ["make", "test", "TESTS=tests/test_0.py tests/test_1.py"]
    assert schedule.Job("fast", cases).command == ["make", "test", "FULL=1"]


def test_jobs_begin_with_the_fast_suite_and_only_some_run_side_by_side():
    seconds_of_cases = [
        (Case("tests/deploy/demo/test_it.py::short", ["release"]), 1),
        (Case("tests/kinds/test_it.py::test"), 20),
        (Case("tests/matrix/test_it.py::long"), 30),
        (Case("tests/matrix/test_it.py::five", ["alone"]), 3),
        (Case("tests/robustness/test_it.py::test[swarm]", group="swarm"), 20),
        (Case("tests/robustness/test_it.py::step_1", group="journey"), 1),
        (Case("tests/robustness/test_it.py::step_2", ["alone"], group="journey"), 1),
        (Case("tests/cluster/core/test_it.py::test"), 0),
    ]
    seconds = {case.id: seconds for case, seconds in seconds_of_cases}

    jobs = schedule.in_order(schedule.jobs([case for case, _ in seconds_of_cases]), seconds)

    alone = ["fast", "matrix-alone", "robustness@journey"]
    assert [job.name for job in jobs] == [*alone, "kinds", "robustness@swarm", "matrix", "slow-deploy-demo"]
    kinds, swarm, matrix, _ = jobs[3:]
    assert [schedule.next_job(jobs[3:], [job]) for job in jobs[:3]] == [None] * 3
    assert schedule.next_job(jobs[:3], [matrix]) is None
    assert schedule.next_job([swarm, matrix], [kinds]) is matrix
    assert schedule.next_job([swarm], [matrix]) is swarm


def test_the_oldest_results_come_first_and_tests_of_a_job_keep_their_order():
    ended = {"matrix/1": 50, "matrix/2": 60, "matrix/3": 10, "matrix/4": 20, "swarm/1": 30}
    cases = [Case(f"tests/{name}.py") for name in (*ended, "kinds/1")]

    jobs = schedule.oldest_first(schedule.jobs(cases), {f"tests/{name}.py": ended[name] for name in ended})

    assert [job.cases for job in jobs] == [cases[5:], cases[2:4], cases[4:5], cases[:2]]
    assert schedule.next_job(jobs[3:], [jobs[1]]) is None


def result_between(began, ended):
    return Result("passed", "commit", "fingerprint", 1.0, began, ended)


def test_the_wall_time_counts_two_lanes_once_and_no_pause():
    spans = [(100, 110), (100, 160), (120, 130), (150, 170), (500, 505)]

    assert wall_seconds(result_between(*span) for span in spans) == 75


def test_a_record_outlasts_a_torn_line_and_does_not_grow_with_each_run(tmp_path):
    for run in range(5):
        Results(tmp_path, {}).write(f"tests/test_it.py::test[{run % 2}]", result_between(0, run))
        with (tmp_path / "test_it.jsonl").open("a") as record:
            record.write('["tests/test_it.py::te')

    assert [result.ended for result in Results(tmp_path, {}).read("tests/test_it.py").values()] == [4, 3]
    assert (tmp_path / "test_it.jsonl").read_text().count("\n") == 3
