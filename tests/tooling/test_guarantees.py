"""The release suite proves every numbered guarantee of the manual on real servers, and catches every past fault."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests import guarantees
from tests.past_faults.faults import all_faults
from tests.suites.catalog import Case, collect

KNOWN = ("S1", "S10")
BOTH = '@pytest.mark.proves("S1", "S10")\ndef test_it(): ...\n'
ON_PARAMETERS = """
import pytest

pytestmark = [pytest.mark.release, pytest.mark.xdist_group("khepri")]
FAULTS = {"khepri_kill": ["S1"], "khepri_cut": ["S1", "S10"]}

@pytest.mark.parametrize("fault", [pytest.param(name, marks=pytest.mark.proves(*FAULTS[name])) for name in FAULTS])
def test_fault(fault): ...
"""


@pytest.mark.ci
def test_every_guarantee_is_proved_on_real_servers() -> None:
    assert guarantees.problems(guarantees.numbered(), guarantees.checked_cases()) == []


@pytest.mark.ci
def test_the_test_of_each_past_fault_is_in_the_release_suite() -> None:
    """It is here to share the collection. Mark the test `release`, or name another in the patch's `Test:` line."""
    assert [fault.test for fault in all_faults() if not fault.catchers(guarantees.checked_cases())] == []


def test_no_other_page_numbers_a_guarantee() -> None:
    """The check would not see it."""
    pages = [guarantees.TOP / "SECURITY.md", *(guarantees.TOP / "docs").glob("*.md")]

    assert {page.name for page in pages if guarantees.ROW.search(page.read_text())} == set(guarantees.PAGES)


@pytest.mark.parametrize(
    ("directory", "markers", "proves", "expected"),
    [
        ("matrix", ["release"], KNOWN, []),
        ("swarm", ["smoke"], KNOWN, []),
        ("transfer", ["broker"], KNOWN, []),
        ("transfer", ["broker", "slow", "release"], KNOWN, []),
        ("transfer", ["broker", "slow"], KNOWN, ["S1 has no test in the release", "S10 has no test in the release"]),
        ("robustness", [], KNOWN, ["S1 has no test in the release", "S10 has no test in the release"]),
        ("matrix", ["release"], ["S10"], ["S1 has no test"]),
        ("matrix", ["release"], [*KNOWN, "S9"], ["test_it names S9, which is not in the manual"]),
        ("sim", [], KNOWN, ["test_it proves nothing on real servers: it is not marked broker"]),
        ("matrix", ["release", "skip"], KNOWN, ["test_it proves nothing while it is marked skip or xfail"]),
    ],
)
def test_what_the_check_reports(directory: str, markers: list[str], proves: list[str], expected: list[str]) -> None:
    problems = guarantees.problems(KNOWN, [Case(f"tests/{directory}/test_it.py::test_it", markers, proves=proves)])

    assert all(part in problem for part, problem in zip(expected, problems, strict=True))


@pytest.mark.parametrize(
    ("directory", "markers", "proves", "is_accepted"),
    [
        ("tasks/scheduling", ["postgres"], ["T1"], True),
        ("tasks/worker", [], ["T1"], True),
        ("tasks/scheduling", [], ["T1"], False),
        ("tasks/scheduling", ["postgres"], ["T1", "S1"], False),
    ],
)
def test_only_a_guarantee_of_tasks_can_be_proved_without_a_broker(
    directory: str, markers: list[str], proves: list[str], is_accepted: bool
) -> None:
    proof = Case(f"tests/{directory}/test_it.py::test_it", markers, proves=proves)

    assert (guarantees.problems(proves, [proof]) == []) == is_accepted


def test_the_listing_has_the_release_suite_with_marks_on_parameters(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    monkeypatch.setenv("PYTHONPATH", str(guarantees.TOP))
    sources = {"robustness": ON_PARAMETERS, "matrix": f"import pytest\n{BOTH}"}
    for directory, source in sources.items():
        (tmp_path / "tests" / directory).mkdir(parents=True)
        (tmp_path / "tests" / directory / f"test_{directory}.py").write_text(source)

    assert guarantees.listing([*KNOWN, "S2"], collect(tmp_path, [])) == [
        "S1",
        "  tests/robustness/test_robustness.py::test_fault[khepri_cut]",
        "  tests/robustness/test_robustness.py::test_fault[khepri_kill]",
        "S10",
        "  tests/robustness/test_robustness.py::test_fault[khepri_cut]",
        "S2",
        "  none",
    ]


def test_the_tests_of_one_guarantee_can_be_selected(tmp_path: Path) -> None:
    """S1 is not taken for the start of S10."""
    source = f'import pytest\n{BOTH}@pytest.mark.proves("S10")\ndef test_other(): ...\n'
    (tmp_path / "test_it.py").write_text(source)
    (tmp_path / "conftest.py").write_text("from tests.conftest import pytest_itemcollected")
    command = [sys.executable, "-m", "pytest", "--collect-only", "-q", "-m", 'proves(id="S1")']
    environment = {"PYTHONPATH": str(guarantees.TOP), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}

    listed = subprocess.check_output(command, cwd=tmp_path, env=environment, text=True, timeout=60)

    assert re.findall(r"::(\w+)", listed) == ["test_it"]
