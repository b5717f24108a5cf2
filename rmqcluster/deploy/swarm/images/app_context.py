"""The files that the image of the user's functions is built from."""

import os
import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from urllib.parse import unquote

from rmqcluster.base.commands import Command
from rmqcluster.base.config import parse
from rmqcluster.base.text import Say, printable
from rmqcluster.deploy.swarm.project import directory, worker_wiring
from rmqcluster.deploy.swarm.project.wanted import Project, dotenv
from rmqcluster.deploy.swarm.project.worker_wiring import APP, APP_FROM, ENV_FILE, SECRETS
from rmqcluster.errors import ConfigurationError
from rmqcluster.tasks.application import app_code, app_env, app_files, app_modules, app_project
from rmqcluster.tasks.application.app_project import Pyproject

Context = Mapping[str, Path | bytes]  # by path in the build context
# What `Tasks` needs of the extra; migrations are the scheduler's.
TASKS_EXTRA = ("cronsim>=2.5", "psycopg[binary]>=3.2", "psycopg-pool>=3.2", "tzdata")
_CONSTRAINTS = "-c file://"
_FIND_LINKS = re.compile(r"^(-f|--find-links)[\s=]*")
_LOOKS_LOCAL = re.compile(r"^\.|/|\.(whl|zip|gz)$")


def source(project: Project) -> Path:
    """Raises ConfigurationError."""
    found = (project.directory / project.variables.get(APP_FROM, "")).resolve()
    if not found.is_dir():
        advice = f"Copy the code there, or name its directory:  {Command('app MODULE --from DIR')}"
        raise ConfigurationError(f"{APP_FROM}: there is no directory {printable(str(found), 400)}. {advice}")
    if secrets := project.variables.get(SECRETS):
        app_files.check_apart(found, project.directory / secrets)
    return found


def django_project(
    project: Project, typed_source: str | None, typed_env_file: str | None, environ: Mapping[str, str], say: Say
) -> tuple[str, ...]:
    """In place of modules that were not named. Raises WrongArgument and ConfigurationError.

    The settings of the last time win over those of the shell and of manage.py, which are usually for development.
    """
    typed = {name: value for name, value in {APP_FROM: typed_source, ENV_FILE: typed_env_file}.items() if value}
    variables = {**project.variables, **typed}
    env_file = worker_wiring.env_file(variables, project.directory)
    earlier = {app_modules.SETTINGS_VARIABLE: app_modules.settings_in(variables.get(APP, "").replace(",", " ").split())}
    top = project.directory / variables.get(APP_FROM, "")
    of_file = app_env.read(env_file) if env_file else {}
    modules = app_modules.chosen((), top, of_file, earlier, environ)
    settings, of_shell = app_modules.settings_in(modules), environ.get(app_modules.SETTINGS_VARIABLE)
    say(f"Django's settings: {settings}")
    if of_shell and of_shell != settings and not of_file.get(app_modules.SETTINGS_VARIABLE):
        switch = Command.naming("app", parse.DJANGO_PREFIX + of_shell)
        say(f"the stack keeps them, although your shell names others. To deploy those:  {switch}")
    return modules


@dataclass(frozen=True, slots=True)
class AppSources:
    code: Context
    lines: Sequence[str]  # of requirements.txt
    pyproject: Pyproject | None
    requirements: Callable[[Sequence[str]], Context]  # for installing such lines

    def of_src(self) -> Context:
        """In place of a project that does not build."""
        top = f"code/{app_project.SOURCES}/"
        return {f"project/{name.removeprefix(top)}": file for name, file in self.code.items() if name.startswith(top)}


def gather(project: Project, say: Say) -> AppSources:
    """Says what is left out. Raises ConfigurationError."""
    top = source(project)
    modules, excluded = project.variables.get(APP, "").replace(",", " ").split(), [*_of_stack(project), *_private(top)]
    selected = app_code.select(top, modules, excluded)
    if env_file := project.variables.get(ENV_FILE):
        app_env.check_left_out(project.directory / env_file, top, selected.files)
    for note in selected.notes:
        say(note)
    lines = app_files.requirements(top)
    if not any("--hash" in line for line in lines):  # a file with hashes lists all that its extras need
        lines = app_files.requirements(top, TASKS_EXTRA)
    files = selected.files
    local = [path for line in lines for path in _local_paths(line) if os.path.lexists(top / path)]
    # pip needs what a line names, even if .dockerignore keeps it out of the code.
    if lacking := [path for path in local if not any(file.is_relative_to(path) for file in files)]:
        files = app_code.select(top, modules, excluded, lacking).files
    code = {f"code/{one}": top / one for one in selected.files}
    pyproject = app_project.read(top, selected.files, modules, lines, say)
    return AppSources(code, lines, pyproject, partial(_requirements, top, files))


def _of_stack(project: Project) -> Iterator[Path]:
    """The stack's directory may be the code's, or in it."""
    here, variables = project.directory, project.variables
    yield from (dotenv(here, variables), here / "tls", *here.glob("*.zip"))  # backups, even damaged ones
    yield from (here / name for name in directory.names())
    yield from (
        here / variables[name] for name in (SECRETS, ENV_FILE, "TLS_KEY", "TLS_PUBLIC_KEY") if variables.get(name)
    )
    yield from project.private_files()


def _private(top: Path) -> Iterator[Path]:
    """requirements.txt may have the password of an index."""
    yield top / app_files.REQUIREMENTS
    if not any(top.glob("tls/*.py")):
        yield top / "tls"


def _requirements(top: Path, files: Iterable[Path], lines: Sequence[str]) -> Context:
    """Only the files that the lines name, so that an edit of the code installs nothing again."""
    found: dict[str, Path | bytes] = {}
    kept = []
    for number, line in enumerate(lines):
        if line.startswith(_CONSTRAINTS):
            found[f"lists/constraints-{number}.txt"] = Path(unquote(line.removeprefix(_CONSTRAINTS)))
        kept.append(f"-c constraints-{number}.txt" if line.startswith(_CONSTRAINTS) else line)
    local = [path for line in kept for path in _local_paths(line)]
    found |= {f"project/{one}": top / one for one in files if any(map(one.is_relative_to, local))}
    return {**found, "lists/requirements.txt": "".join(f"{line}\n" for line in kept).encode()}


def _local_paths(line: str) -> list[Path]:
    words = re.split(r"[\s;\[@]+", _FIND_LINKS.sub("./", line.replace("file:", "")))
    return [Path(unquote(word.strip("\"'"))) for word in words if _LOOKS_LOCAL.search(word)]
