"""The help lists commands by job, and cuts no summary short."""

import re

import pytest
from cli_bench import Run

from rmqcluster.cli.main import MODULES


def test_each_command_has_one_whole_line_under_its_job(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("COLUMNS", "80")
    text = run("--help")[1]

    assert sorted(re.findall(r"^  ([a-z][a-z-]*)  +[A-Z].*\w\.$", text, re.MULTILINE)) == sorted(MODULES)
    assert "Maintain:\n  drain " in text


@pytest.mark.parametrize("group", ["swarm", "task", "task definitions", "demo", "bus"])
def test_no_summary_of_a_subcommand_is_cut(run: Run, group: str) -> None:
    assert "..." not in run(*group.split(), "--help")[1].split("Commands:")[1]
