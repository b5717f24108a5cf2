"""Reads the task definitions that the user's project declares, such as each function's limits and schedule.

A child process imports the project's modules and prints the definitions. `of_copy` runs it on the demo's copy of the
project, with the workers' working directory and Python path. `in_place` runs it on the user's own files, for the
development worker. The *env file* has the project's environment variables (`--env-file`).
"""

import sys
from collections.abc import Collection, Mapping
from pathlib import Path
from typing import TYPE_CHECKING

from rmqcluster.base.process import programs
from rmqcluster.base.text import Say, quoted
from rmqcluster.deploy.demo import tasks
from rmqcluster.deploy.demo.state import DemoApp, DemoState
from rmqcluster.errors import ConfigurationError
from rmqcluster.tasks.application import app_env, app_files
from rmqcluster.tasks.worker.masking import Masker
from rmqcluster.tasks.worker.secret_files import secret_names

if TYPE_CHECKING:
    from rmqcluster.tasks.definition import Definition

IMPORT_SECONDS = 120.0
SHOWN_LINES = 30
_WHAT_WORKERS_GET = (
    "Workers get the directory of --from, the packages of its lock file, requirements.txt or "
    "pyproject.toml, the variables of --env-file and the files of --secrets"
)


class _ModulesNotLoaded(ConfigurationError):
    """The modules could not be imported, perhaps for lack of something that the user's own shell provides."""


def of_copy(demo: DemoState, app: DemoApp, say: Say, env_file: str = "") -> list["Definition"]:
    """Read the definitions from the demo's copy of the project, with the workers' Python path.

    If `env_file` is given, it is used instead of the demo's copy of the env file. Raises ConfigurationError if the
    project cannot be loaded, or a task lacks a secret.
    """
    env_file = env_file or (str(tasks.env_file_of(demo, app)) if app.env_file else "")
    secrets = secret_names(tasks.secrets_of(demo, app))
    try:
        return _read(app, tasks.code(demo, app), tasks.environment(demo, app), env_file, secrets, say)
    except ConfigurationError as error:
        hint = f" {_WHAT_WORKERS_GET}" if isinstance(error, _ModulesNotLoaded) else ""
        raise ConfigurationError(f"{error}\nNothing was changed.{hint}") from None


def in_place(app: DemoApp, say: Say) -> list["Definition"]:
    """Read the definitions from the user's own files, with this process's environment.

    Raises ConfigurationError if the project cannot be loaded, or a task lacks a secret.
    """
    secrets = secret_names(Path(app.secrets) if app.secrets else None)
    return _read(app, Path(app.source), None, app.env_file, secrets, say)


def check_edited_env_file(demo: DemoState) -> None:
    """Raise ConfigurationError if the user has edited the env file, and the deployed project does not load with it.

    The workers get an edited file only by a restart. Call this before stopping them, so that they keep running if the
    edit is faulty.
    """
    if demo.app is not None and tasks.edited_env_file(demo) is not None:
        of_copy(demo, demo.app, lambda _: None, demo.app.env_file)


def _read(
    app: DemoApp, code: Path, environment: Mapping[str, str] | None, env_file: str, secrets: Collection[str], say: Say
) -> list["Definition"]:
    """Import the modules in a child process that starts in `code`, and return the definitions that it prints.

    The child inherits this process's environment if `environment` is None. `secrets` has the names of the available
    secrets, and ConfigurationError is raised for the first task that needs another.

    In the child's error output, the path `code` is replaced with the user's own. The values in `env_file` are masked,
    except short ones and those that only name code. The contents of the secrets' files are not masked.
    """
    from rmqcluster.tasks.definition import read

    argv = [sys.executable, "-m", *app_files.print_command(app.modules, env_file)]
    module_names = ", ".join(app.modules)
    result = programs.run(argv, IMPORT_SECONDS, env=environment, cwd=code, umask=0o022)
    if result.timed_out:
        raise _ModulesNotLoaded(f"importing {module_names} took more than {IMPORT_SECONDS:g} s")
    masker = Masker(app_env.secret_values(app_env.read(Path(env_file))) if env_file else ())
    error_output = quoted(masker.clean(result.err).replace(str(code), app.source), SHOWN_LINES)
    if result.code:
        raise _ModulesNotLoaded(f"{module_names} cannot be loaded:\n{error_output}")
    if error_output:  # for example, a warning about connections that the import left open
        say(f"importing {module_names} said:\n{error_output}")
    definitions = read(result.out, module_names)
    for task, (name, *_) in app_files.missing_secrets(result.out, secrets):
        where_to_write = f"{app.secrets}/{name}" if app.secrets else f"DIRECTORY/{name}, and give --secrets DIRECTORY"
        raise ConfigurationError(f"{task} needs the secret {name}: write it to {where_to_write}")
    return definitions
