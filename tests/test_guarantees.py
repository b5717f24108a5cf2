"""Every numbered guarantee of the manual is proved on real servers, by a test that is marked with its number."""

import re
import subprocess
import sys
from pathlib import Path

import guarantees
import pytest

PROMISES = "| | guarantee |\n|---|---|\n| S1 | One. |\n| S10 | Another. |\n"
BOTH = '@pytest.mark.proves("S1", "S10")\ndef test_it(): ...\n'
NOT_REAL = "test_it proves nothing on real servers: it is not marked broker"


def test_every_guarantee_is_proved_on_real_servers() -> None:
    assert guarantees.problems() == []


def test_no_other_page_numbers_a_guarantee() -> None:
    """The check would not see it."""
    pages = [guarantees.TOP / "SECURITY.md", *(guarantees.TOP / "docs").glob("*.md")]

    assert {page.name for page in pages if guarantees.ROW.search(page.read_text())} == {"promises.md", "testing.md"}


def project(top: Path, directory: str, source: str) -> Path:
    for name, text in {"docs/promises.md": PROMISES, f"tests/{directory}/test_it.py": source}.items():
        (top / name).parent.mkdir(parents=True)
        (top / name).write_text(text)
    return top


@pytest.mark.parametrize(
    ("directory", "source", "expected"),
    [
        ("matrix", BOTH, []),
        ("transfer", f"@pytest.mark.broker\n{BOTH}", []),
        ("transfer", f"pytestmark = [pytest.mark.slow, pytest.mark.broker]\n{BOTH}", []),
        ("matrix", BOTH.replace('"S1", ', ""), ['S1 has no test: mark one with proves("S1")']),
        ("matrix", f'@pytest.mark.proves("S9")\n{BOTH}', ["test_it names S9, which is not in docs/promises.md"]),
        ("sim", BOTH, [NOT_REAL]),
        ("transfer", f"@pytest.mark.broker\ndef test_other(): ...\n{BOTH}", [NOT_REAL]),
        ("matrix", f"@pytest.mark.skip()\n{BOTH}", ["test_it proves nothing while it is marked skip or xfail"]),
    ],
)
def test_what_the_check_reports(tmp_path: Path, directory: str, source: str, expected: list[str]) -> None:
    assert guarantees.problems(project(tmp_path, directory, source)) == expected


@pytest.mark.parametrize(
    "source",
    [
        'pytestmark = pytest.mark.proves("S1")',
        "@pytest.mark.proves\ndef test_it(): ...",
        "@pytest.mark.proves(*ALL)\ndef test_it(): ...",
        '@pytest.mark.proves("S1")\ndef helper(): ...',
    ],
)
def test_a_marker_that_cannot_be_read_from_the_source_is_refused(tmp_path: Path, source: str) -> None:
    with pytest.raises(ValueError, match="above a test function"):
        guarantees.proofs(project(tmp_path, "matrix", source))


def test_the_tests_of_one_guarantee_can_be_selected(tmp_path: Path) -> None:
    """S1 is not taken for the start of S10."""
    source = f'import pytest\n{BOTH}@pytest.mark.proves("S10")\ndef test_other(): ...\n'
    (tmp_path / "test_it.py").write_text(source)
    (tmp_path / "conftest.py").write_text("from tests.conftest import pytest_itemcollected")
    command = [sys.executable, "-m", "pytest", "--collect-only", "-q", "-m", 'proves(id="S1")']
    environment = {"PYTHONPATH": f"{guarantees.TOP}:{guarantees.TOP}/tests", "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}

    listed = subprocess.check_output(command, cwd=tmp_path, env=environment, text=True, timeout=60)

    assert re.findall(r"::(\w+)", listed) == ["test_it"]
