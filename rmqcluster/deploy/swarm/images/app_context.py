"""Gathers the user's task code and requirements, as the Docker build contexts for the workers' image.

`app_image` builds from them. The stack's own files and secrets are left out. A `Project` is the stack's directory with
its variables, while a `Pyproject` is the user's `pyproject.toml`.
"""

import os
import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import unquote

from rmqcluster.base.commands import Command
from rmqcluster.base.config import parse
from rmqcluster.base.text import Say, printable
from rmqcluster.deploy.backups.cluster_files import OUTSIDE
from rmqcluster.deploy.backups.keys import KEY_FILE, POINTS_KEY_FILE
from rmqcluster.deploy.swarm.project import directory, worker_wiring
from rmqcluster.deploy.swarm.project.wanted import Project, dotenv
from rmqcluster.deploy.swarm.project.worker_wiring import APP, APP_FROM, ENV_FILE, SECRETS
from rmqcluster.destinations.registry import KEY_FILES
from rmqcluster.errors import ConfigurationError
from rmqcluster.tasks.application import app_code, app_env, app_files, app_modules, app_packages, app_project
from rmqcluster.tasks.application.app_project import Pyproject

Context = Mapping[str, Path | bytes]  # path in the build context -> a file on this host, or its content
# These are the packages of the `tasks` extra that the `Tasks` client needs. Only the scheduler runs migrations.
TASKS_EXTRA = ("cronsim>=2.5", "psycopg[binary]>=3.2", "psycopg-pool>=3.2", "tzdata")
_CONSTRAINTS = "-c file://"
_FIND_LINKS = re.compile(r"^(-f|--find-links)[\s=]*")
_LOOKS_LOCAL = re.compile(r"^\.|/|\.(whl|zip|gz)$")


def source(project: Project) -> Path:
    """Return the directory with the user's code.

    Raises ConfigurationError if it does not exist, or if it lies within the directory of the task secrets.
    """
    code_directory = (project.directory / project.variables.get(APP_FROM, "")).resolve()
    if not code_directory.is_dir():
        advice = f"Copy the code there, or name its directory:  {Command('app MODULE --from DIR')}"
        raise ConfigurationError(f"{APP_FROM}: there is no directory {printable(str(code_directory), 400)}. {advice}")
    if secrets := project.variables.get(SECRETS):
        app_files.check_apart(code_directory, project.directory / secrets)
    return code_directory


def django_project(
    project: Project, typed_source: str | None, typed_env_file: str | None, environ: Mapping[str, str], say: Say
) -> tuple[str, ...]:
    """Return the modules to deploy if the user has named none, which are those of a Django project.

    `typed_source` and `typed_env_file` are options from the command line. A settings module that the application's env
    file names comes first. Next, the one that was deployed last time wins over that of the shell and of manage.py,
    which are usually meant for development. Raises WrongArgument or ConfigurationError.
    """
    overrides = {name: value for name, value in {APP_FROM: typed_source, ENV_FILE: typed_env_file}.items() if value}
    variables = {**project.variables, **overrides}
    env_file = worker_wiring.env_file(variables, project.directory)
    deployed_modules = variables.get(APP, "").replace(",", " ").split()
    deployed_settings = {app_modules.SETTINGS_VARIABLE: app_modules.settings_in(deployed_modules)}
    code_directory = project.directory / variables.get(APP_FROM, "")
    file_variables = app_env.read(env_file) if env_file else {}
    modules = app_modules.chosen((), code_directory, file_variables, deployed_settings, environ)
    app_modules.check_not_for_development(code_directory, file_variables, deployed_settings, environ)
    settings = app_modules.settings_in(modules)
    shell_settings = environ.get(app_modules.SETTINGS_VARIABLE)
    say(f"Django's settings: {settings}")
    if shell_settings and shell_settings != settings and not file_variables.get(app_modules.SETTINGS_VARIABLE):
        switch_command = Command.naming("app", parse.DJANGO_PREFIX + shell_settings)
        say(f"the stack keeps them, although your shell names others. To deploy those:  {switch_command}")
    return modules


@dataclass(frozen=True, slots=True)
class AppSources:
    """All that the workers' image is built from."""

    code: Context
    lines: Sequence[str]  # the lines of requirements.txt
    lock: Path | None
    pyproject: Pyproject | None
    directory: Path
    # Returns the files for an installer: those of the code, and also these paths even if they are ignored.
    files_with: Callable[[Sequence[Path]], Sequence[Path]]

    def requirements(self, *lists: Sequence[str], is_locked: bool = False) -> Context:
        """Return the build context for installing these lists, which are those of `PackageLists`.

        It has only the files that the requirements name, so that an edit of the other code installs nothing again.
        """
        context: dict[str, Path | bytes] = {}
        local_paths = []
        for list_number, lines in enumerate(lists):
            rewritten_lines = []
            for number, line in enumerate(lines):
                if line.startswith(_CONSTRAINTS):
                    context[f"lists/constraints-{number}.txt"] = Path(unquote(line.removeprefix(_CONSTRAINTS)))
                rewritten_lines.append(f"-c constraints-{number}.txt" if line.startswith(_CONSTRAINTS) else line)
            name = f"locked-{list_number}.txt" if is_locked else app_files.REQUIREMENTS
            context[f"lists/{name}"] = "".join(f"{line}\n" for line in rewritten_lines).encode()
            local_paths += [path for line in rewritten_lines for path in _local_paths(line)]
        local_paths = [path for path in local_paths if os.path.lexists(self.directory / path)]
        named_files = (file for file in self.files_with(local_paths) if any(map(file.is_relative_to, local_paths)))
        return context | {f"project/{file}": self.directory / file for file in named_files}

    def of_src(self) -> Context:
        """Return the files below `src` as if they were the installed project, for a project that is not built."""
        prefix = f"code/{app_project.SOURCES}/"
        return {
            f"project/{name.removeprefix(prefix)}": file for name, file in self.code.items() if name.startswith(prefix)
        }


def gather(project: Project, say: Say, unfiltered_files: Iterable[str] = ()) -> AppSources:
    """Select the user's code and read its requirements, printing what is left out.

    Raises ConfigurationError, or OperationRefused as `app_code.check_nothing_lost` does for `unfiltered_files`.
    """
    code_directory = source(project)
    modules = project.variables.get(APP, "").replace(",", " ").split()
    excluded = [*_stack_files(project), *_private(code_directory)]
    selected = app_code.select(code_directory, modules, excluded)
    app_code.check_nothing_lost(code_directory, selected, unfiltered_files)
    if env_file := project.variables.get(ENV_FILE):
        app_env.check_left_out(project.directory / env_file, code_directory, selected.files)
    for note in selected.notes:
        say(note)
    lines = app_files.requirements(code_directory)
    if not any("--hash" in line for line in lines):  # a file with hashes already lists all that its extras need
        lines = app_files.requirements(code_directory, TASKS_EXTRA)

    def files_with(paths: Sequence[Path]) -> Sequence[Path]:
        missing_paths = [path for path in paths if not any(file.is_relative_to(path) for file in selected.files)]
        return (app_code.select(code_directory, modules, excluded, missing_paths) if missing_paths else selected).files

    code = {f"code/{file}": code_directory / file for file in selected.files}
    lock = app_packages.lock_file(code_directory, [line for line in lines if line not in TASKS_EXTRA])
    pyproject = app_project.read(code_directory, modules, lines, is_locked=lock is not None)
    return AppSources(code, lines, lock, pyproject, code_directory, files_with)


def _stack_files(project: Project) -> Iterator[Path]:
    """Yield the stack's own files and secrets, which must stay out of the image.

    The stack's directory may be the code's directory, or inside it.
    """
    stack_directory = project.directory
    variables = project.variables
    # Any zip file counts as a backup, so that a damaged backup is left out too.
    yield from (dotenv(stack_directory, variables), stack_directory / "tls", *stack_directory.glob("*.zip"))
    yield from (stack_directory / name for name in (*directory.names(), OUTSIDE))
    yield from (dotenv(stack_directory, variables).with_name(name) for name in (KEY_FILE, POINTS_KEY_FILE))
    yield from (
        stack_directory / variables[name]
        for name in (SECRETS, ENV_FILE, "TLS_KEY", "TLS_PUBLIC_KEY", *KEY_FILES)
        if variables.get(name)
    )
    yield from project.private_files()


def _private(code_directory: Path) -> Iterator[Path]:
    """Yield further paths in the code's directory that are left out, because they may hold secrets.

    The lists of packages may have the password of an index, and `tls` has keys unless it is a Python package.
    """
    yield from (code_directory / name for name in (app_files.REQUIREMENTS, *app_files.LOCKS))
    if not any(code_directory.glob("tls/*.py")):
        yield code_directory / "tls"


def _local_paths(line: str) -> list[Path]:
    """Return those words of a requirement that look like local paths. They need not exist."""
    tokens = re.split(r"[\s;\[@]+", _FIND_LINKS.sub("./", line.replace("file:", "")))
    return [Path(unquote(token.strip("\"'"))) for token in tokens if _LOOKS_LOCAL.search(token)]
