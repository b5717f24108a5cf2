"""Keeps the secrets in a stack's directory out of git."""

import os
import re
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from fnmatch import fnmatchcase
from pathlib import Path

from rmqcluster import assets
from rmqcluster.base.commands import Command
from rmqcluster.base.config import files, private_files
from rmqcluster.base.config.private_files import Private
from rmqcluster.base.process import programs
from rmqcluster.base.text import printable
from rmqcluster.cluster.core.hosts import DEFAULT_DEMO_DIRECTORY
from rmqcluster.deploy.backups.cluster_files import OUTSIDE
from rmqcluster.deploy.backups.keys import KEY_FILE, POINTS_KEY_FILE
from rmqcluster.deploy.swarm.project import wanted as project
from rmqcluster.deploy.swarm.project.worker_wiring import ENV_FILE, SECRETS
from rmqcluster.destinations.registry import KEY_FILES
from rmqcluster.errors import ConfigurationError

NAME = ".gitignore"
HEADING = "# Passwords, keys and backups of rmqcluster. To commit one anyway, put ! before its line."
PATTERNS = (
    *("*.env", "/*.env.*", "!/.env.example", "/*.env~"),  # including the copies that a rotation or an editor leaves
    ".*.new",  # what a killed command was writing
    *("/tls/", "/secrets/", "/*.zip", "/backups/", "/postgres.sql", "/postgres.tar", DEFAULT_DEMO_DIRECTORY),
    *(f"/{KEY_FILE}", f"/{POINTS_KEY_FILE}", f"/{OUTSIDE}/"),
)
GIT_SECONDS = 10.0


def protect(directory: Path, environ: Mapping[str, str], also: Iterable[Path] = ()) -> list[str]:
    """Add the patterns for secrets that the directory's `.gitignore` lacks, and return messages for the user.

    `also` names further files to keep out. The messages include a warning if git would take a secret all the same.
    Raises ConfigurationError if `.env` cannot be read.
    """
    root = directory.resolve()
    messages = []
    private_paths = sorted({*_below(root, [*_private(root, environ), *also])})
    # In a checkout of rmqcluster, .gitignore is under version control, and has the patterns already.
    if root != assets.ROOT.parents[1]:
        try:
            if added := _complete(root / NAME, [*_patterns(root, private_paths)]):
                messages.append(printable(f"{directory / NAME} keeps secrets out of git; added: {' '.join(added)}"))
        except (ConfigurationError, OSError) as error:
            reason = error.strerror if isinstance(error, OSError) else error
            messages.append(
                f"warning: {directory / NAME} was not changed ({reason}). Keep .env, keys and backups out of git"
            )
    if exposed := _taken_by_git(root, private_paths):
        names = printable(", ".join(exposed), 400)
        messages.append(
            f"warning: git does not ignore {names}. Name each in {NAME}; if it was added, "
            f"type:  git rm --cached FILE  and replace the secrets that were pushed:  {Command('rotate --all')}"
        )
    return messages


def _private(root: Path, environ: Mapping[str, str]) -> Iterator[Path]:
    """Yield the paths with secrets whose names the user has chosen, so that PATTERNS may not cover them."""
    variables = project.variables_here(root, environ)
    dotenv = project.dotenv(root, environ)
    yield from (dotenv, dotenv.with_name(KEY_FILE), dotenv.with_name(POINTS_KEY_FILE))
    names = (SECRETS, ENV_FILE, "TLS_KEY", "TLS_PUBLIC_KEY", *KEY_FILES)
    yield from (root / variables[name] for name in names if variables.get(name))
    for path in root.glob("*"):
        with suppress(OSError):
            if path.suffix != ".py" and path.is_file() and private_files.kind(path) in (Private.KEY, Private.BACKUP):
                yield path


def _below(root: Path, paths: Iterable[Path]) -> Iterator[Path]:
    """Return those paths that are inside `root`, relative to it.

    Links are resolved first: git stores only where a link points, so it is the target that matters.
    """
    real_paths = (Path(os.path.realpath(path)) for path in paths)
    return (path.relative_to(root) for path in real_paths if root in path.parents)


def _patterns(root: Path, private: Iterable[Path]) -> Iterator[str]:
    """Yield the general patterns, and then one for each private path that they do not cover.

    A directory with Python files is not ignored: the stack may share its directory with an application that has a
    package named `tls`.
    """
    general = [line for line in PATTERNS if not (line.endswith("/") and any(root.glob(f"{line[1:]}*.py")))]
    yield from general
    for path in private:
        if not any(fnmatchcase(path.parts[0], line.strip("/")) for line in general):
            # Escape what is special in a pattern. A line end cannot be escaped, so a ? matches it.
            yield "/" + re.sub(r"[\r\n]", "?", re.sub(r"[\\*?\[ ]", r"\\\g<0>", str(path)))


def _complete(file: Path, patterns: Iterable[str]) -> list[str]:
    """Append the patterns that the file lacks, and return them. Its existing content stays byte for byte.

    A pattern that the user has negated counts as present. Raises ConfigurationError or OSError.
    """
    if file.is_symlink():
        raise ConfigurationError("git does not follow the link")
    content = files.read_bytes(file) if file.exists() else b""
    if b"\0" in content:
        raise ConfigurationError("git reads only UTF-8")
    present = {line.removeprefix("!") for line in files.searchable(content).splitlines()}
    missing = [line for line in patterns if line.removeprefix("!") not in present]
    if missing:
        line_end = "\r\n" if b"\r\n" in content else "\n"
        lines = [*([""] if content else ()), *(() if HEADING in present else [HEADING]), *missing, ""]
        with file.open("ab") as out:
            out.write(os.fsencode(line_end.join(lines)))
    return missing


def _taken_by_git(root: Path, private: Iterable[Path]) -> list[str]:
    """Return the private files that git tracks or would add. An ignore file does nothing for a tracked file.

    The list is empty if git is not installed, or outside a repository.
    """
    names = [*map(str, private)]
    argv = ["git", "--literal-pathspecs", "ls-files", "-z", "--cached", "--others", "--exclude-standard", "--", *names]
    with suppress(OSError):
        if names and (result := programs.run(argv, GIT_SECONDS, cwd=root)).code == 0:
            return [name for name in os.fsdecode(result.stdout).split("\0")[:-1] if Path(name).name != NAME]
    return []
