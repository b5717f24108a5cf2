"""What a run of the benchmark does to bench/results.md, and that the manual quotes it faithfully."""

import importlib.util
import re
from pathlib import Path
from runpy import run_path

import pytest

TOP = Path(__file__).parents[2]
PAGE = (TOP / "bench" / "results.md").read_text()
TITLES = re.findall(r"^### (.*)", PAGE, re.MULTILINE)
NUMBER = re.compile(r"\d+(?:[.,]\d+)*")


@pytest.fixture
def table():
    """A copy of the module, which the test may change."""
    spec = importlib.util.spec_from_file_location("bench_table", TOP / "bench" / "table.py")
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    module.version = lambda: "4.2.5"
    module.machine = lambda: "Another machine."
    return module


def test_a_run_replaces_one_table_and_keeps_its_remarks(table):
    rows = [table.Row("rate", "2/s", "Celery: 4/s", "0.50", "≥ 1", False), table.Row("check", "ok", in_report=False)]
    head, rest = PAGE.split("### Tasks\n")

    page = table.report(PAGE, "The Python client and tasks", "Tasks", "`--only tasks`", rows)

    assert re.sub(r"(`--only tasks`), [\d-]+", r"\1", page) == (
        f"{head}### Tasks\n\n**RabbitMQ 4.2:** `--only tasks`: Another machine.\n\n"
        "| what | rmqcluster | peer | ratio |\n|---|---|---|---|\n| rate | 2/s | Celery: 4/s | 0.50 |\n"
        + rest[rest.index("\nRemarks: ") :]
    )
    assert rows[0].with_verdict().endswith("| ≥ 1 | MISSED |")


def test_a_machine_that_the_introduction_names_is_not_repeated(table):
    old = "# Benchmarks\n\nMeasured on: Another machine.\n"

    page = table.report(old, "Python", "Tasks", "`--only tasks`", [table.Row("rate", "2/s")])

    assert page.startswith(old)
    assert page.count("Another machine.") == 1


def test_every_table_has_its_command_and_its_method(table):
    bodies = re.split(r"(?m)^### .*\n", PAGE)[1:]

    assert len(bodies) == len(set(TITLES)) > 10
    assert [body for body in bodies if body.count(table.REMARKS) != 1] == []
    assert [body for body in bodies if not 0 < body.count(":** `--only ") == body.count(table.COLUMNS[0])] == []


@pytest.mark.parametrize(
    ("version", "subject", "title", "follower"),
    [
        ("4.10.0", "Stalls, bad links and overload", "Hiccups and rushes", "\n**RabbitMQ 4.3:** `--only restraint`"),
        ("3.13.7", "Stalls, bad links and overload", "Hiccups and rushes", "\nRemarks: "),
        ("4.2.5", "Planned changes", "A new group", "\n## Processor time and memory"),
    ],
)
def test_a_new_table_goes_to_its_subject_and_changes_nothing_else(table, version, subject, title, follower):
    table.version = lambda: version

    page = table.report(PAGE, subject, title, "`--only new`", [table.Row("rate", "2/s")])

    before, after = re.split(r"(?:\n### A new group\n)?\n.*`--only new`.*\n\n(?:\|.*\n){3}", page)
    assert before + after == PAGE
    assert after.startswith(follower)


def test_the_manual_quotes_only_measured_figures():
    rows = re.findall(r"(?m)^\| `(\w+)` \|[^|]+\|(.*)", (TOP / "docs" / "benchmarks.md").read_text())
    sections = PAGE.split("\n### ")[1:]

    assert len(rows) > 20
    for group, cells in rows:
        [section] = [text for text in sections if f"`--only {group}`" in text]
        assert set(NUMBER.findall(cells)) <= set(NUMBER.findall(section)), (group, cells)


def test_a_caption_names_the_steal_time_of_its_own_run():
    note = run_path(str(TOP / "bench" / "steal.py"))["caption_note"]
    assert note([500, 500], [580, 520]) == ", 20 % steal time"
    assert note([500, 500], [599, 501]) == ""
