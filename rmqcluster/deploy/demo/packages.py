"""Installs the user's project and its requirements into directories of the demo, with pip or uv.

`lines` are the lines of a requirements file, and `source` is the user's directory, to which their paths are relative.
"""

import hashlib
import os
import re
import shutil
import sys
from collections.abc import Sequence
from dataclasses import replace
from importlib.util import find_spec
from pathlib import Path
from tempfile import TemporaryDirectory

from rmqcluster.base.process import programs
from rmqcluster.base.text import Say, quoted
from rmqcluster.errors import CommandFailed
from rmqcluster.tasks.application import app_files, app_project
from rmqcluster.tasks.application.app_packages import PackageLists

INSTALL_SECONDS = 1800.0
SHOWN_LINES = 15
# Matches a requirement that names a local path, whose content may change while the line stays the same.
_MAY_CHANGE = re.compile(r"^[./~]|^[\w.-]+/|\bfile:")
_LOCAL = re.compile(r"(?:file:)?(?P<path>\.[^\s\[;]*|[\w.-]+/[^\s\[;]*)")  # the relative path that a line begins with


def provide(place: Path, installation: PackageLists, source: Path, code: Path, revision: str, say: Say) -> str:
    """Install the requirements into a directory in `place`, and return its name, or "" if there are none.

    An earlier directory is reused if the requirements and Python are the same. If one of them is a local path, they are
    installed again for each `revision`. A local package is built from `code`, the deployed files of `source`. Raises
    CommandFailed if the installation fails.
    """
    lines = [line for requirement_list in installation.lists for line in requirement_list]
    if not lines:
        return ""
    cache_key = revision if any(map(_MAY_CHANGE.search, lines)) else f"{sys.version}\n{installation}"
    target = place / f"packages-{hashlib.sha256(cache_key.encode()).hexdigest()[:12]}"
    if not target.exists():
        say(f"installing the {'locked packages' if installation.is_locked else 'requirements'} into {target}")
        failure = f"the requirements of {source} cannot be installed. Nothing was changed"
        with TemporaryDirectory(dir=place) as scratch:
            lists = [[_from_copy(line, code, Path(scratch)) for line in one] for one in installation.lists]
            _install(target, replace(installation, lists=lists), source, failure)
    return target.name


def _from_copy(line: str, code: Path, scratch: Path) -> str:
    """Return the requirement, with the path of a directory in `code` replaced by that of a copy in `scratch`.

    A build in the user's own directory would write there, and could pack files that the workers are not to get.
    """
    if not (match := _LOCAL.match(line)):
        return line
    path = Path(os.path.normpath(match["path"]))
    if ".." in path.parts or not (code / path).is_dir():
        return line
    copy = scratch.absolute() / "code"
    if not copy.exists():
        shutil.copytree(code, copy)
    return f"{copy / path}{line[match.end() :]}"


def build(target: Path, code: Path, lines: Sequence[str], source: Path, say: Say) -> str:
    """Install the project in `code` into `target`, without its dependencies, and return its package metadata.

    Of `lines`, only the options for package indexes are used. Raises CommandFailed if the installation fails.
    """
    say(f"building the project of {source / app_project.PYPROJECT}")
    # build from a copy, because a build writes into its directory
    with TemporaryDirectory(dir=target.parent) as scratch:
        copy = shutil.copytree(code, Path(scratch, source.name or "project"))
        shutil.copy(source / app_project.PYPROJECT, copy)  # the code lacks it if it has a password
        only_project = PackageLists([app_project.index_options(lines)], is_locked=True)
        _install(target, only_project, source, "the installer said:", str(copy))
    return "".join(file.read_text("utf-8", "replace") for file in target.glob("*.dist-info/METADATA"))


def _install(target: Path, installation: PackageLists, source: Path, failure: str, *arguments: str) -> None:
    """Run the installer, and move the result to `target` only if it succeeds.

    `arguments` are added to its command line. Raises CommandFailed, with the text `failure` if the installer fails.
    """
    # Other users cannot read this directory, which matters because the URL of a package index may contain a
    # password.
    with TemporaryDirectory(dir=target.parent) as scratch:
        requirements_file, constraints_file = Path(scratch, "requirements.txt"), Path(scratch, "worker.txt")
        constraints_file.write_text("\n".join(app_files.WORKER_NEEDS), "utf-8")
        # As a URL, because uv splits this option's value at spaces.
        option = "--no-deps" if installation.is_locked else f"--constraint={constraints_file.as_uri()}"
        staging = Path(scratch, "packages")
        for number, lines in enumerate(installation.lists):
            requirements_file.write_text("".join(f"{line}\n" for line in lines), "utf-8")
            # pip skips a directory that its target already has, although several packages may share one.
            (part := Path(scratch, f"part-{number}")).mkdir()
            argv = [*_installer(), "--quiet", option, "--target", str(part), "--requirement", str(requirements_file)]
            result = programs.run([*argv, *arguments], INSTALL_SECONDS, cwd=source, umask=0o022)
            if result.timed_out:
                raise CommandFailed(f"the requirements were not installed within {INSTALL_SECONDS:g} s")
            if result.code:
                raise CommandFailed(f"{failure}\n{quoted(result.err, SHOWN_LINES)}")
            shutil.copytree(part, staging, copy_function=shutil.move, dirs_exist_ok=True)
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
