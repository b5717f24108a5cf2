"""The commands `scheduler` and `worker`, which run the services for tasks until they are stopped."""

import logging
import os
import signal
import sys
import time
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import click

from rmqcluster.base.config import parse, table
from rmqcluster.base.config.sources import Reader
from rmqcluster.base.process.privileges import confine
from rmqcluster.cli.service_log import start_log
from rmqcluster.errors import ExitCode
from rmqcluster.tasks.application import app_env, app_modules

# A second signal within this time is ignored, because a wrapper such as timeout(1) sends one signal twice.
ECHO_SECONDS = 0.05


@click.command()
def scheduler() -> int:
    """Offer tasks to the workers and record what becomes of them. Any number may run; one leads."""
    from rmqcluster.client import configured
    from rmqcluster.tasks.scheduling.scheduler import Scheduler
    from rmqcluster.tasks.storage.database import configured_database
    from rmqcluster.tasks.storage.roles import ApplicationRole

    reader = Reader(os.environ, Path(".env"), lenient=False)
    port = reader.optional(table.METRICS_PORT)
    metrics_address = None if port is None else (reader.value(table.HTTP_BIND), port)
    password = reader.secret(table.POSTGRES_APP_PASSWORD)
    role = None if password is None else ApplicationRole(reader.value(table.POSTGRES_APP_USER), password.value)
    service = Scheduler(configured_database(), configured(), reader.value(table.RETENTION), metrics_address, role)
    _prepare(reader)
    _on_signals(service.stop)
    service.run()
    return ExitCode.OK


def _modules(context: click.Context, parameter: click.Parameter, given: tuple[str, ...]) -> tuple[str, ...]:
    """Validate the values of `--app`, and return the modules' names."""
    try:
        return parse.modules(",".join(given)) if given else ()
    except ValueError as allowed:
        raise click.BadParameter(f"give {allowed}", context, parameter) from None


@click.command()
@click.option(
    "--app",
    "modules",
    metavar="MODULE",
    multiple=True,
    callback=_modules,
    help="Run the @task functions of this module, which is found in the working directory or on PYTHONPATH. May "
    "be repeated.",
)
@click.option(
    "--env-file",
    type=click.Path(path_type=Path),
    metavar="FILE",
    help="Set the environment variables in this file of NAME=value lines for the import of the modules, and for "
    "every task. They do not configure the worker itself.",
)
def worker(modules: tuple[str, ...], env_file: Path | None) -> int:
    """Run the tasks that the scheduler offers, within their limits. Needs no database.

    With neither --app nor a directory of executables, it runs the tasks of the Django project here.
    The first SIGTERM or SIGINT lets running tasks finish, for RMQCLUSTER_WORKER_DRAIN_SECONDS; a second one ends them.
    """
    from rmqcluster.client import configured
    from rmqcluster.tasks.worker.worker import Worker, WorkerSettings

    reader = Reader(os.environ, Path(".env"), lenient=False)
    settings = WorkerSettings(
        reader.value(table.WORKER_TIER),
        reader.optional(table.WORKER_SLOTS) or len(os.sched_getaffinity(0)),
        reader.value(table.TASKS_DIRECTORY),
        reader.value(table.WORKER_DRAIN),
        modules or reader.optional(table.WORKER_APP) or (),
        reader.value(table.WORKER_SECRETS),
        reader.value(table.SCHEDULER_USER),
        environment=_environment_of_tasks(reader, env_file),
    )
    has_executables = os.path.isdir(settings.directory)  # noqa: PTH112 - unlike Path.is_dir, it never raises
    if not (settings.modules or has_executables):
        settings = replace(settings, modules=app_modules.of_django(Path(), settings.environment, os.environ))
    if not has_executables and (reader.given(table.TASKS_DIRECTORY) or not settings.modules):
        advice = "" if settings.modules else "; create it, or name Python modules with --app"
        reader.problem(table.TASKS_DIRECTORY, f"there is no directory {settings.directory}{advice}")
    _prepare(reader)  # before the application's code runs
    if reader.given(table.WORKER_SECRETS) and not os.access(reader.value(table.WORKER_SECRETS), os.R_OK | os.X_OK):
        message = "RMQCLUSTER_WORKER_SECRETS: %s is no directory that can be read; tasks with secrets wait until it is"
        logging.getLogger("rmqcluster.worker").warning(message, settings.secrets)
    _on_signals(sys.exit)  # importing the application may take long, and a signal should end that at once
    service = Worker(settings, configured())
    first_signal_at = list[float]()  # empty until the first signal, and then it holds that signal's time

    def stop() -> None:
        if not first_signal_at:
            first_signal_at.append(time.monotonic())
            service.stop()
        elif time.monotonic() - first_signal_at[0] > ECHO_SECONDS:
            service.stop_now()

    _on_signals(stop)
    service.run()
    return ExitCode.OK


def _environment_of_tasks(reader: Reader, env_file: Path | None) -> dict[str, str]:
    """Return the variables that tasks get: those of the env file, and the task database's if one is configured.

    A missing password for that database is recorded as a problem in `reader`.
    """
    path = env_file or reader.optional(table.WORKER_ENV_FILE)
    variables = app_env.read(path) if path else {}
    if (address := reader.optional(table.WORKER_DATABASE)) is None:
        return variables
    if (password := reader.secret(table.POSTGRES_APP_PASSWORD)) is None:
        reader.problem(table.WORKER_DATABASE, f"it needs {table.POSTGRES_APP_PASSWORD.name}; set that too")
        return variables
    return app_env.with_database(variables, address, password.value)


def _prepare(reader: Reader) -> None:
    """Forbid core dumps and the gain of new privileges, and set up logging. The process keeps its user.

    Raises ConfigurationError first if `reader` has found problems in the settings.
    """
    start_log(reader)
    confine()


def _on_signals(stop: Callable[[], object]) -> None:
    """Make SIGTERM and SIGINT call `stop`."""
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, lambda *_: stop())
