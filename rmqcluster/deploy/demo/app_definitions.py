"""The definitions of the user's functions, read by another process that finds modules as a worker will."""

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
    "Workers get the directory of --from, the packages of its requirements.txt or "
    "pyproject.toml, the variables of --env-file and the files of --secrets"
)


class _ModulesNotLoaded(ConfigurationError):
    """Perhaps for lack of something that the user's own shell has."""


def of_copy(demo: DemoState, app: DemoApp, say: Say, env_file: str = "") -> list["Definition"]:
    """With `env_file` in place of its copy. Raises ConfigurationError."""
    env_file = env_file or (str(tasks.env_file_of(demo, app)) if app.env_file else "")
    secrets = secret_names(tasks.secrets_of(demo, app))
    try:
        return _read(app, tasks.code(demo, app), tasks.environment(demo, app), env_file, secrets, say)
    except ConfigurationError as error:
        hint = f" {_WHAT_WORKERS_GET}" if isinstance(error, _ModulesNotLoaded) else ""
        raise ConfigurationError(f"{error}\nNothing was changed.{hint}") from None


def in_place(app: DemoApp, say: Say) -> list["Definition"]:
    """From the user's own files, with this process's variables. Raises ConfigurationError."""
    secrets = secret_names(Path(app.secrets) if app.secrets else None)
    return _read(app, Path(app.source), None, app.env_file, secrets, say)


def check_edited_env_file(demo: DemoState) -> None:
    """Before the workers are stopped to get it. Raises ConfigurationError."""
    if demo.app is not None and tasks.edited_env_file(demo) is not None:
        of_copy(demo, demo.app, lambda _: None, demo.app.env_file)


def _read(
    app: DemoApp, code: Path, environment: Mapping[str, str] | None, env_file: str, secrets: Collection[str], say: Say
) -> list["Definition"]:
    from rmqcluster.tasks.definition import read

    argv, what = [sys.executable, "-m", *app_files.print_command(app.modules, env_file)], ", ".join(app.modules)
    done = programs.run(argv, IMPORT_SECONDS, env=environment, cwd=code, umask=0o022)
    if done.timed_out:
        raise _ModulesNotLoaded(f"importing {what} took more than {IMPORT_SECONDS:g} s")
    masker = Masker(app_env.secret_values(app_env.read(Path(env_file))) if env_file else ())
    lines = quoted(masker.clean(done.err).replace(str(code), app.source), SHOWN_LINES)
    if done.code:
        raise _ModulesNotLoaded(f"{what} cannot be loaded:\n{lines}")
    if lines:  # such as the warning of connections that are left open
        say(f"importing {what} said:\n{lines}")
    definitions = read(done.out, what)
    for task, (name, *_) in app_files.missing_secrets(done.out, secrets):
        file = f"{app.secrets}/{name}" if app.secrets else f"DIRECTORY/{name}, and give --secrets DIRECTORY"
        raise ConfigurationError(f"{task} needs the secret {name}: write it to {file}")
    return definitions
