"""The help lists each job once, and cuts no summary short."""

import re

import pytest

from rmqcluster.cli.jobs import HIDDEN, MODULES
from tests.cli.cli_bench import Run

SCREEN_LINES = 35


def test_each_job_is_listed_once(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("COLUMNS", "80")
    text = run("--help")[1]
    sections = text[text.index("Set up:") :]

    summarised = re.findall(r"^  ([a-z][a-z-]*)  +[A-Z].*\w\.$", sections, re.MULTILINE)
    lists = re.findall(r"^  (?:Also: )?([a-z-]+(?:, [a-z-]+)*),?$", sections, re.MULTILINE)
    named = [name for line in lists for name in line.split(", ")]
    assert sorted([*summarised, *named]) == sorted(MODULES.keys() - HIDDEN.keys())
    assert len(text.splitlines()) <= 2 * SCREEN_LINES


@pytest.mark.parametrize("name", sorted(MODULES))
def test_each_command_has_its_own_help(run: Run, name: str) -> None:
    code, text = run(name, "--help")[:2]

    assert (code, text.split()[:3]) == (0, ["Usage:", "rmqcluster", name])


@pytest.mark.parametrize("group", ["task", "task definitions", "bus"])
def test_no_summary_of_a_subcommand_is_cut(run: Run, group: str) -> None:
    assert "..." not in run(*group.split(), "--help")[1].split("Commands:")[1]


@pytest.mark.parametrize("line", ["demo down", "swarm down --yes", "--demo swarm purge --yes"])
def test_there_is_no_group_for_a_kind_of_cluster(run: Run, line: str) -> None:
    code, out, err = run(*line.split())

    assert (code, out) == (64, "")
    assert "No such command" in err


@pytest.mark.parametrize(("line", "meant"), [("staus", "status"), ("--demo bakcup list", "backup"), ("pu", "up")])
def test_a_mistyped_command_gets_a_suggestion(run: Run, line: str, meant: str) -> None:
    code, out, err = run(*line.split())

    assert (code, out) == (64, "")
    assert err.endswith(f"Did you mean {meant}?\n")
