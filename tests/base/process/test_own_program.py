"""The words that start rmqcluster are found where the operator is told to type them."""

import subprocess
import sys
from pathlib import Path

import pytest

from rmqcluster.base.process.own_program import path_of_new_shell, program_words


def install(directory: Path) -> None:
    directory.mkdir(parents=True)
    (directory / "rmqcluster").write_text("#!/bin/sh\necho found\n")
    (directory / "rmqcluster").chmod(0o755)


@pytest.fixture
def project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """One whose virtual environment is activated."""
    scripts = tmp_path / "my project" / ".venv" / "bin"
    install(scripts)
    monkeypatch.setattr(sys, "executable", str(scripts / "python"))
    monkeypatch.setattr(sys, "prefix", str(scripts.parent))
    monkeypatch.setenv("PATH", f"{scripts}:{tmp_path / 'bin'}")
    return tmp_path / "my project"


@pytest.mark.parametrize("knows_directory", [True, False])
def test_a_new_terminal_finds_a_virtual_environment_that_it_has_not_activated(project: Path, knows_directory: bool):
    words = program_words(project if knows_directory else None, path_of_new_shell())
    directory = project if knows_directory else "/"

    assert subprocess.check_output(["/bin/sh", "-c", words], cwd=directory, env={"PATH": "/none"}) == b"found\n"
    assert program_words(project) == "rmqcluster"


def test_an_installed_program_needs_no_path(project: Path):
    install(project.parent / "bin")

    assert program_words(project, path_of_new_shell()) == "rmqcluster"
