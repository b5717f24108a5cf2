"""Installs the user's project and its requirements into directories of the demo."""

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
_MAY_CHANGE = re.compile(r"^[./~]|^[\w.-]+/|\bfile:")  # while the line stays the same


def provide(place: Path, lines: Sequence[str], source: Path, revision: str, say: Say) -> str:
    """The name of the directory in `place` that has them; the last one, if nothing has changed. "" for no lines.

    Raises CommandFailed.
    """
    if not lines:
        return ""
    text = "".join(f"{line}\n" for line in lines)
    identity = revision if any(map(_MAY_CHANGE.search, lines)) else f"{sys.version}\n{text}"
    target = place / f"packages-{hashlib.sha256(identity.encode()).hexdigest()[:12]}"
    if not target.exists():
        say(f"installing the requirements into {target}")
        _install(target, lines, source, f"the requirements of {source} cannot be installed. Nothing was changed")
    return target.name


def build(target: Path, code: Path, lines: Sequence[str], source: Path, say: Say) -> str:
    """Installs the project in `code` alone, and returns its metadata. Raises CommandFailed."""
    say(f"building the project of {source / app_project.PYPROJECT}")
    with TemporaryDirectory(dir=target.parent) as scratch:  # a build writes into its directory
        copy = shutil.copytree(code, Path(scratch, source.name or "project"))
        _install(target, app_project.index_options(lines), source, "the installer said:", "--no-deps", str(copy))
    return "".join(file.read_text("utf-8", "replace") for file in target.glob("*.dist-info/METADATA"))


def _install(target: Path, lines: Sequence[str], source: Path, failure: str, *arguments: str) -> None:
    with TemporaryDirectory(dir=target.parent) as scratch:  # closed to others: an index's address may hold a password
        file, installed = Path(scratch, "requirements.txt"), Path(scratch, "packages")
        file.write_text("".join(f"{line}\n" for line in lines), "utf-8")
        installed.mkdir()
        argv = [*_installer(), "--quiet", "--target", str(installed), "--requirement", str(file), *arguments]
        done = programs.run(argv, INSTALL_SECONDS, cwd=source, umask=0o022)
        if done.timed_out:
            raise CommandFailed(f"the requirements were not installed within {INSTALL_SECONDS:g} s")
        if done.code:
            raise CommandFailed(f"{failure}\n{quoted(done.err, SHOWN_LINES)}")
        for ours in (installed / "rmqcluster", *installed.glob("rmqcluster-*")):  # required by another package
            shutil.rmtree(ours, ignore_errors=True)
        installed.chmod(0o755)
        installed.rename(target)


def _installer() -> list[str]:
    """pipx and uv install rmqcluster without pip."""
    if find_spec("pip") is not None:
        options = "--no-input", "--no-user", "--disable-pip-version-check", "--no-warn-conflicts"
        return [sys.executable, "-P", "-m", "pip", "install", *options]
    if uv := shutil.which("uv"):
        return [uv, "pip", "install", "--python", sys.executable, "--link-mode", "copy"]
    raise CommandFailed(f"installing packages needs pip or uv. Install uv, or type: {sys.executable} -m ensurepip")
