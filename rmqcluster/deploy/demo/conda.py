"""Searches conda-forge and installs from it, with micromamba, mamba or conda."""

import os
import shutil
from pathlib import Path

from rmqcluster.base.process import programs
from rmqcluster.base.strict_json import parse_json
from rmqcluster.base.text import quoted
from rmqcluster.errors import NotRunning

PROGRAMS = ("micromamba", "mamba", "conda")
SECONDS = 900.0


def find_program() -> str | None:
    """Return the path of micromamba, mamba or conda, or None if there is none.

    Their shell integration may only define a function and a variable, without changing PATH, so those variables are
    tried too.
    """
    names = (*PROGRAMS, os.environ.get("MAMBA_EXE"), os.environ.get("CONDA_EXE"))
    return next((path for name in names if name and (path := shutil.which(name))), None)


def find_versions(package: str, cache: Path) -> list[str]:
    """Return the versions of a package that conda-forge has. Raises NotRunning if it does not name any."""
    result = _run(["search", "--json"], package, cache)
    try:
        answer = parse_json(result.out)
        builds = answer[package] if package in answer else answer["result"]["pkgs"]  # conda's form, or mamba's
        found = [build["version"] for build in builds]
    except (ValueError, LookupError, TypeError):
        found = []
    if result.code or not found:
        raise NotRunning(f"conda-forge could not be reached, or has no {package} for this machine")
    return found


def create(prefix: Path, package: str, cache: Path) -> None:
    """Create an environment with a package, such as `erlang=27`. Raises NotRunning if that fails."""
    result = _run(["create", "--yes", "--prefix", str(prefix)], package, cache)
    if result.code:
        raise NotRunning(f"{find_program()} could not install {package}:\n{quoted(result.out + result.err, 10)}")


def _run(words: list[str], package: str, cache: Path) -> programs.Completed:
    """Run a command about a package of conda-forge. Raises NotRunning if there is no program for it."""
    program = find_program()
    if program is None:
        raise NotRunning("downloading RabbitMQ needs micromamba, mamba or conda")
    argv = [program, *words, "--override-channels", "--channel", "conda-forge", package]
    # Use a separate package cache. The installed files are links into it, and the broker's user may not be able
    # to read the user's own cache.
    environment = {**os.environ, "CONDA_PKGS_DIRS": str(cache / "packages")}
    return programs.run(argv, SECONDS, env=environment, umask=0o022)
