"""Installs the requirements of the user's functions into a directory of the demo."""

import hashlib
import re
import shutil
import sys
from collections.abc import Sequence
from importlib.util import find_spec
from pathlib import Path
from tempfile import TemporaryDirectory

from rmqcluster.errors import CommandFailed, NotRunning
from rmqcluster.process import programs
from rmqcluster.text import Say, quoted

INSTALL_SECONDS = 1800.0
SHOWN_LINES = 15
_MAY_CHANGE = re.compile(r"^[./~]|^[\w.-]+/|\bfile:")  # while the line stays the same


def provide(place: Path, lines: Sequence[str], source: Path, revision: str, say: Say) -> str:
    """The name of the directory in `place` that has them; the last one, if nothing has changed. "" for no lines.

    Raises NotRunning without an installer, and CommandFailed.
    """
    if not lines:
        return ""
    text = "".join(f"{line}\n" for line in lines)
    identity = revision if any(map(_MAY_CHANGE.search, lines)) else f"{sys.version}\n{text}"
    target = place / f"packages-{hashlib.sha256(identity.encode()).hexdigest()[:12]}"
    if not target.exists():
        say(f"installing the requirements into {target}")
        with TemporaryDirectory(dir=place) as scratch:  # closed to others: an index's address may hold a password
            file, installed = Path(scratch, "requirements.txt"), Path(scratch, "packages")
            file.write_text(text, "utf-8")
            installed.mkdir()
            argv = [*_installer(), "--quiet", "--target", str(installed), "--requirement", str(file)]
            done = programs.run(argv, INSTALL_SECONDS, cwd=source, umask=0o022)
            if done.timed_out:
                raise CommandFailed(f"the requirements were not installed within {INSTALL_SECONDS:g} s")
            if done.code:
                output = quoted(done.err, SHOWN_LINES)
                raise CommandFailed(f"{source / 'requirements.txt'} cannot be installed. Nothing was changed\n{output}")
            for ours in (installed / "rmqcluster", *installed.glob("rmqcluster-*")):  # required by another package
                shutil.rmtree(ours, ignore_errors=True)
            installed.chmod(0o755)
            installed.rename(target)
    return target.name


def _installer() -> list[str]:
    """pipx and uv install rmqcluster without pip."""
    if find_spec("pip") is not None:
        options = "--no-input", "--no-user", "--disable-pip-version-check", "--no-warn-conflicts"
        return [sys.executable, "-P", "-m", "pip", "install", *options]
    if uv := shutil.which("uv"):
        return [uv, "pip", "install", "--python", sys.executable, "--link-mode", "copy"]
    raise NotRunning(f"requirements.txt needs pip or uv. Install uv, or type: {sys.executable} -m ensurepip")
