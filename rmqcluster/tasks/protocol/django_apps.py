"""Finds the modules that have tasks in a Django project.

Both the check of a deploy's imports and each worker use it, so they find the same tasks.
"""

import os
import pkgutil
import sys
from collections.abc import Iterator, Sequence
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path
from types import ModuleType
from typing import Any

from rmqcluster.base.config.parse import DJANGO_PREFIX
from rmqcluster.errors import ConfigurationError
from rmqcluster.tasks.application.app_modules import SETTINGS_VARIABLE
from rmqcluster.tasks.protocol import frameworks
from rmqcluster.tasks.protocol.functions import ForeignTask, TaskFunction

# The packages of other task queues, for which an installed library may have a module `tasks`.
OTHER_QUEUES = ("celery", "django_q", "django_rq", "dramatiq", "huey", "procrastinate", "rq")
OUTBOX_APP = "rmqcluster.django"
_WITHOUT_TASKS = ("__main__", "conftest", "migrations", "tests")  # submodules that are not imported


def expanded(modules: Sequence[str]) -> list[str]:
    """Return the names of the modules, with `django:SETTINGS` replaced by the project's modules that have tasks.

    In that case Django is set up, and the module or package `tasks` of each installed app is imported.
    DJANGO_SETTINGS_MODULE takes precedence over the settings in the name. Raises ConfigurationError if the project has
    no task and no other module is named, and whatever an import raises.

    A project that has an outbox also gets the scheduled task that forwards it, whichever modules are named.
    """
    names = _with_project_modules(modules)
    has_outbox = frameworks.has_django() and import_module("django.apps").apps.is_installed(OUTBOX_APP)
    return [*names, f"{OUTBOX_APP}.forwarding"] if has_outbox else names


def _with_project_modules(modules: Sequence[str]) -> list[str]:
    plain_modules = [name for name in modules if not name.startswith(DJANGO_PREFIX)]
    if not (settings_modules := [name.removeprefix(DJANGO_PREFIX) for name in modules if name not in plain_modules]):
        return plain_modules
    settings = os.environ[SETTINGS_VARIABLE] = os.environ.get(SETTINGS_VARIABLE) or settings_modules[0]
    frameworks.set_up_django()
    for app in import_module("django.apps").apps.get_app_configs():
        _import_tasks_of(app)
    if names := [*_modules_with_tasks(), *plain_modules]:
        return names
    raise ConfigurationError(
        f"the installed apps of {settings} have no task for rmqcluster. Write one in an app's tasks.py, and for "
        'Django\'s tasks set TASKS = {"default": {"BACKEND": "rmqcluster.django.TaskBackend"}}'
    )


def _import_tasks_of(app: Any) -> None:
    """Import the module or package `tasks` of an installed app, if it has one.

    A library's module that needs one of the `OTHER_QUEUES`, which is not installed, is skipped with a warning.
    """
    name = f"{app.name}.tasks"
    if not hasattr(app.module, "__path__") or find_spec(name) is None:
        return
    try:
        _import_with_submodules(name)
    except ModuleNotFoundError as error:
        # A library may ship tasks for a queue that the project does not use. An app counts as the project's own if its
        # top-level package is in the working directory.
        if error.name not in OTHER_QUEUES or Path(app.name.partition(".")[0]).is_dir():
            raise
        sys.stderr.write(f"warning: {name} is left out: it needs {error.name}, which is not installed\n")


def _import_with_submodules(name: str) -> None:
    for submodule in pkgutil.iter_modules(getattr(import_module(name), "__path__", ())):
        if submodule.name not in _WITHOUT_TASKS and not submodule.name.startswith("test_"):
            _import_with_submodules(f"{name}.{submodule.name}")


def _modules_with_tasks() -> Iterator[str]:
    """Yield the name of each imported module that has a task which no earlier module had."""
    earlier_tasks: set[int] = set()
    for name, module in list(sys.modules.items()):
        members = list(vars(module).values()) if type(module) is ModuleType else []
        # isinstance would evaluate Django's lazy objects, so look at the type's bases instead.
        tasks = {id(member) for member in members if not {TaskFunction, ForeignTask}.isdisjoint(type(member).__mro__)}
        if tasks - earlier_tasks:
            earlier_tasks |= tasks
            yield name
