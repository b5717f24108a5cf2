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
from rmqcluster.deploy.swarm.project import wanted as project
from rmqcluster.deploy.swarm.project.worker_wiring import ENV_FILE, SECRETS
from rmqcluster.errors import ConfigurationError

NAME = ".gitignore"
HEADING = "# Passwords, keys and backups of rmqcluster. To commit one anyway, put ! before its line."
PATTERNS = (
    *("*.env", "/*.env.*", "!/.env.example", "/*.env~"),  # with the copies that a rotation or an editor leaves
    ".*.new",  # what a killed command was writing
    *("/tls/", "/secrets/", "/*.zip", "/backups/", "/postgres.sql", "/postgres.tar", DEFAULT_DEMO_DIRECTORY),
)
GIT_SECONDS = 10.0


def protect(directory: Path, environ: Mapping[str, str], also: Iterable[Path] = ()) -> list[str]:
    """Adds the lines that `.gitignore` lacks. Returns what to tell the user, including what git takes all the same.

    Raises ConfigurationError if `.env` cannot be read.
    """
    top, said = directory.resolve(), []
    private = sorted({*_below(top, [*_private(top, environ), *also])})
    if top != assets.ROOT.parents[1]:  # a checkout's file is under version control, and has the patterns
        try:
            if added := _complete(top / NAME, [*_patterns(top, private)]):
                said.append(printable(f"{directory / NAME} keeps secrets out of git; added: {' '.join(added)}"))
        except (ConfigurationError, OSError) as error:
            why = error.strerror if isinstance(error, OSError) else error
            said.append(f"warning: {directory / NAME} was not changed ({why}). Keep .env, keys and backups out of git")
    if taken := _taken_by_git(top, private):
        said.append(
            f"warning: git does not ignore {printable(', '.join(taken), 400)}. Name each in {NAME}; if it was added, "
            f"type:  git rm --cached FILE  and replace the secrets that were pushed:  {Command('rotate --all')}"
        )
    return said


def _private(top: Path, environ: Mapping[str, str]) -> Iterator[Path]:
    """Those whose names are the user's choice."""
    variables = project.variables_here(top, environ)
    yield project.dotenv(top, environ)
    yield from (
        top / variables[name] for name in (SECRETS, ENV_FILE, "TLS_KEY", "TLS_PUBLIC_KEY") if variables.get(name)
    )
    for path in top.glob("*"):
        with suppress(OSError):
            if path.suffix != ".py" and path.is_file() and private_files.kind(path) in (Private.KEY, Private.BACKUP):
                yield path


def _below(top: Path, paths: Iterable[Path]) -> Iterator[Path]:
    """Of a link, git stores only where it points."""
    real = (Path(os.path.realpath(path)) for path in paths)
    return (path.relative_to(top) for path in real if top in path.parents)


def _patterns(top: Path, private: Iterable[Path]) -> Iterator[str]:
    """The directory may be an application's too, with a package named `tls`."""
    general = [line for line in PATTERNS if not (line.endswith("/") and any(top.glob(f"{line[1:]}*.py")))]
    yield from general
    for path in private:
        if not any(fnmatchcase(path.parts[0], line.strip("/")) for line in general):
            yield "/" + re.sub(r"[\r\n]", "?", re.sub(r"[\\*?\[ ]", r"\\\g<0>", str(path)))


def _complete(file: Path, patterns: Iterable[str]) -> list[str]:
    """Every byte that is there stays. Raises ConfigurationError and OSError."""
    if file.is_symlink():
        raise ConfigurationError("git does not follow the link")
    content = files.read_bytes(file) if file.exists() else b""
    if b"\0" in content:
        raise ConfigurationError("git reads only UTF-8")
    present = {line.removeprefix("!") for line in files.decode(content).splitlines()}
    missing = [line for line in patterns if line.removeprefix("!") not in present]
    if missing:
        end = "\r\n" if b"\r\n" in content else "\n"
        lines = [*([""] if content else ()), *(() if HEADING in present else [HEADING]), *missing, ""]
        with file.open("ab") as out:
            out.write(os.fsencode(end.join(lines)))
    return missing


def _taken_by_git(top: Path, private: Iterable[Path]) -> list[str]:
    """An ignore file does nothing for what git tracks already. Empty without git, or outside a repository."""
    names = [*map(str, private)]
    argv = ["git", "--literal-pathspecs", "ls-files", "-z", "--cached", "--others", "--exclude-standard", "--", *names]
    with suppress(OSError):
        if names and (done := programs.run(argv, GIT_SECONDS, cwd=top)).code == 0:
            return [name for name in os.fsdecode(done.stdout).split("\0")[:-1] if Path(name).name != NAME]
    return []
