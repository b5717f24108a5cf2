"""Installs the user's project and its requirements into directories of the demo, with pip or uv.

`lines` are the lines of a requirements file, and `source` is the user's directory, to which their paths are relative.
"""

import hashlib
import re
import shutil
import sys
from collections.abc import Sequence
from importlib.util import find_spec
from pathlib import Path
from tempfile import TemporaryDirectory

from rmqcluster.base.process import programs
from rmqcluster.base.text import Say, quoted
from rmqcluster.errors import CommandFailed
from rmqcluster.tasks.application import app_project

INSTALL_SECONDS = 1800.0
SHOWN_LINES = 15
# Matches a requirement that names a local path, whose content may change while the line stays the same.
_MAY_CHANGE = re.compile(r"^[./~]|^[\w.-]+/|\bfile:")


def provide(place: Path, lines: Sequence[str], source: Path, revision: str, say: Say) -> str:
    """Install the requirements into a directory in `place`, and return its name, or "" if there are none.

    An earlier directory is reused if the requirements and Python are the same. If one of them is a local path, they are
    installed anew for each `revision`. Raises CommandFailed if the installation fails.
    """
    if not lines:
        return ""
    text = "".join(f"{line}\n" for line in lines)
    cache_key = revision if any(map(_MAY_CHANGE.search, lines)) else f"{sys.version}\n{text}"
    target = place / f"packages-{hashlib.sha256(cache_key.encode()).hexdigest()[:12]}"
    if not target.exists():
        say(f"installing the requirements into {target}")
        _install(target, lines, source, f"the requirements of {source} cannot be installed. Nothing was changed")
    return target.name


def build(target: Path, code: Path, lines: Sequence[str], source: Path, say: Say) -> str:
    """Install the project in `code` into `target`, without its dependencies, and return its package metadata.

    Of `lines`, only the options for package indexes are used. Raises CommandFailed if the installation fails.
    """
    say(f"building the project of {source / app_project.PYPROJECT}")
    # build from a copy, because a build writes into its directory
    with TemporaryDirectory(dir=target.parent) as scratch:
        copy = shutil.copytree(code, Path(scratch, source.name or "project"))
        _install(target, app_project.index_options(lines), source, "the installer said:", "--no-deps", str(copy))
    return "".join(file.read_text("utf-8", "replace") for file in target.glob("*.dist-info/METADATA"))


def _install(target: Path, lines: Sequence[str], source: Path, failure: str, *arguments: str) -> None:
    """Run the installer, and move the result to `target` only if it succeeds.

    `arguments` are added to its command line. Raises CommandFailed, with the text `failure` if the installer fails.
    """
    # Other users cannot read this directory, which matters because the URL of a package index may contain a
    # password.
    with TemporaryDirectory(dir=target.parent) as scratch:
        requirements_file = Path(scratch, "requirements.txt")
        staging = Path(scratch, "packages")
        requirements_file.write_text("".join(f"{line}\n" for line in lines), "utf-8")
        staging.mkdir()
        argv = [*_installer(), "--quiet", "--target", str(staging), "--requirement", str(requirements_file), *arguments]
        result = programs.run(argv, INSTALL_SECONDS, cwd=source, umask=0o022)
        if result.timed_out:
            raise CommandFailed(f"the requirements were not installed within {INSTALL_SECONDS:g} s")
        if result.code:
            raise CommandFailed(f"{failure}\n{quoted(result.err, SHOWN_LINES)}")
        # Another package may have required rmqcluster. Remove that copy, so that the workers run this one.
        for duplicate in (staging / "rmqcluster", *staging.glob("rmqcluster-*")):
            shutil.rmtree(duplicate, ignore_errors=True)
        staging.chmod(0o755)
        staging.rename(target)


def _installer() -> list[str]:
    """Return the command that installs packages: pip if this Python has it, or else uv.

    pipx and uv install rmqcluster without pip. Raises CommandFailed if neither is available.
    """
    if find_spec("pip") is not None:
        options = "--no-input", "--no-user", "--disable-pip-version-check", "--no-warn-conflicts"
        return [sys.executable, "-P", "-m", "pip", "install", *options]
    if uv := shutil.which("uv"):
        return [uv, "pip", "install", "--python", sys.executable, "--link-mode", "copy"]
    raise CommandFailed(f"installing packages needs pip or uv. Install uv, or type: {sys.executable} -m ensurepip")
