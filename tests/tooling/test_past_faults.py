"""The runner of `make past-faults`, on a toy project."""

import os
import subprocess

import pytest

from tests.past_faults.faults import ROOT, Fault, Verdict, all_faults, judge, run, why_not_applicable
from tests.suites.catalog import Case
from tests.suites.results import Checkout, Result, Results

# With no environment and in another directory, only the installed package can be found.
TOY_TEST = """
import subprocess, sys

def test_answer():
    argv = [sys.executable, "-c", "import rmqcluster; print(rmqcluster.ANSWER)"]
    assert subprocess.check_output(argv, env={}, cwd="/", text=True) == "42\\n"

def test_history():
    assert subprocess.check_output(["git", "show", "HEAD:rmqcluster/__init__.py"]) == b"ANSWER = 42\\n"

def test_failing_anyway():
    assert False
"""


@pytest.fixture
def checkout(tmp_path, monkeypatch):
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    top = tmp_path / "toy"
    (top / "rmqcluster").mkdir(parents=True)
    (top / "rmqcluster/__init__.py").write_text("ANSWER = 42\n")
    git = ["git", "-c", "user.name=test", "-c", "user.email=test@example.org", "-c", "commit.gpgsign=false"]
    for words in (["init", "--quiet"], ["add", "."], ["commit", "--quiet", "--message", "toy"]):
        subprocess.run([*git, *words], cwd=top, check=True)
    (top / "test_toy.py").write_text(TOY_TEST)
    return top


def hunt(checkout, test, replaced=42):
    patch = checkout.parent / "answer.patch"
    patch.write_text(
        f"The answer is wrong.\n\nFixed-by: abc\nTest: test_toy.py::{test}\n\n"
        f"--- a/rmqcluster/__init__.py\n+++ b/rmqcluster/__init__.py\n@@ -1 +1 @@\n-ANSWER = {replaced}\n+ANSWER = 41\n"
    )
    fault = Fault.read(patch)
    cases = [Case(f"test_toy.py::test_{name}") for name in ("answer", "history", "failing_anyway")]
    return run(fault, fault.catchers([*cases, Case("test_toy.py::test_slow", ["slow"])]), checkout, checkout.parent)


@pytest.mark.ci
@pytest.mark.parametrize(
    ("replaced", "test", "verdict", "reason"),
    [
        (42, "test_answer", Verdict.CAUGHT, "41"),
        (42, "test_history", Verdict.NOT_CAUGHT, "passed"),
        (42, "test_failing_anyway", Verdict.BROKEN, "does not pass without the patch"),
        (42, "test_renamed", Verdict.BROKEN, "no test"),
        (42, "test_slow", Verdict.BROKEN, "the release suite has no test"),
        (40, "test_answer", Verdict.DOES_NOT_APPLY, "rmqcluster/__init__.py"),
    ],
)
def test_only_a_copy_gets_the_fault(checkout, replaced, test, verdict, reason):
    result = hunt(checkout, test, replaced)

    assert (result[0], reason in result[1]) == (verdict, True), result
    assert (checkout / "rmqcluster/__init__.py").read_text() == "ANSWER = 42\n"


@pytest.mark.ci
def test_what_is_recorded_for_this_code_is_not_repeated(checkout, tmp_path):
    passed = Result("passed", "abc", Checkout(checkout).fingerprint("test_toy.py"), 1.0, 0.0, 1.0)
    Results(tmp_path, os.environ).write("test_toy.py::test_answer", passed)

    verdict, reason = hunt(checkout, "test_answer")
    assert (verdict, [log.name for log in tmp_path.glob("past-faults/*.log")]) == (Verdict.CAUGHT, ["answer.log"])
    assert hunt(checkout, "test_answer") == (Verdict.CAUGHT, f"as recorded on {Checkout(checkout).commit}: {reason}")

    (checkout / "conftest.py").write_text("raise SystemError")
    assert hunt(checkout, "test_answer")[0] is Verdict.BROKEN


@pytest.mark.parametrize(
    "outcome",
    [
        '<skipped message="needs root"/>',
        '<error message="collection failure"/>',
        '<error message="failed on setup with TimeoutError"/>',
        '<failure message="ImportError: cannot import name"/>',
        '<failure message="NameError: name is not defined"/>',
    ],
)
def test_a_test_that_could_not_do_its_work_catches_nothing(tmp_path, outcome):
    report = tmp_path / "report.xml"
    report.write_text(f"<testsuite><testcase/><testcase>{outcome}</testcase></testsuite>")
    assert judge(report)[0] is Verdict.BROKEN


def test_each_patch_names_a_commit_and_a_test():
    faults = all_faults()
    assert faults
    assert [fault.patch.name for fault in faults if "::test_" not in fault.test or not fault.fixed_by.isalnum()] == []


@pytest.mark.release
def test_each_patch_still_applies():
    complaints = {fault.patch.stem: why_not_applicable(fault, ROOT) for fault in all_faults()}

    assert {name: complaint for name, complaint in complaints.items() if complaint} == {}
