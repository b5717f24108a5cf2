"""Copies of this checkout as a user would have them, with its uncommitted changes."""

import os
import shutil
import subprocess
from pathlib import Path

from tests.support.common import PATIENCE_SECONDS
from tests.support.swarm.images import PROJECT

WINDOWS = ("--config=core.autocrlf=true", "--config=core.symlinks=false")
LEFT_OUT = shutil.ignore_patterns(".*", "tests", "__pycache__", "dist", "site")
DOT_FILES = (".dockerignore", ".gitattributes")


def clone_as_on_windows(parent: Path, name: str = "checkout") -> Path:
    """Clone with the defaults of Git for Windows into a new directory, without the tests."""
    origin = parent / f"{name}-origin"
    shutil.copytree(PROJECT, origin, symlinks=True, ignore=LEFT_OUT)
    for file in DOT_FILES:
        shutil.copy(PROJECT / file, origin)
    _git(origin, "init", "--initial-branch=main")
    _git(origin, "add", "--all")
    _git(origin, "-c", "user.name=test", "-c", "user.email=test@example.org", "commit", "--message=all")
    _git(parent, "clone", *WINDOWS, origin.name, name)
    return parent / name


def add_env_of_a_stack(checkout: Path) -> None:
    """Write a .env, which must have no effect on the files that run without `rmqcluster up`."""
    (checkout / ".env").write_text((PROJECT / ".env.example").read_text() + "IMAGE=other\nRMQCLUSTER_SIZE=5\n")


def _git(directory: Path, *arguments: str) -> None:
    variables = {"PATH": os.environ["PATH"], "GIT_CONFIG_NOSYSTEM": "1"}  # without the user's settings and hooks
    command = ["git", "-c", "gc.auto=0", *arguments]
    subprocess.run(
        command, cwd=directory, env=variables, stdout=subprocess.DEVNULL, timeout=PATIENCE_SECONDS, check=True
    )
