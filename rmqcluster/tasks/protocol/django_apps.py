"""Finds the modules with tasks in a Django project. The import check and each worker do so in the same way."""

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
from rmqcluster.tasks.protocol import frameworks
from rmqcluster.tasks.protocol.functions import ForeignTask, TaskFunction

OTHER_QUEUES = ("celery", "django_q", "django_rq", "dramatiq", "huey", "procrastinate", "rq")
_WITHOUT_TASKS = ("__main__", "conftest", "migrations", "tests")


def expanded(modules: Sequence[str]) -> list[str]:
    """With the project's modules in place of `django:SETTINGS`. DJANGO_SETTINGS_MODULE wins over those settings.

    Raises ConfigurationError if there is no task at all, and whatever an import raises.
    """
    named = [name for name in modules if not name.startswith(DJANGO_PREFIX)]
    if not (projects := [name.removeprefix(DJANGO_PREFIX) for name in modules if name not in named]):
        return named
    settings = os.environ[frameworks.SETTINGS_VARIABLE] = os.environ.get(frameworks.SETTINGS_VARIABLE) or projects[0]
    frameworks.set_up_django()
    for app in import_module("django.apps").apps.get_app_configs():
        _import_tasks_of(app)
    if names := [*_modules_with_tasks(), *named]:
        return names
    raise ConfigurationError(
        f"the installed apps of {settings} have no task for rmqcluster. Write one in an app's tasks.py, and for "
        'Django\'s tasks set TASKS = {"default": {"BACKEND": "rmqcluster.django.TaskBackend"}}'
    )


def _import_tasks_of(app: Any) -> None:
    name = f"{app.name}.tasks"
    if not hasattr(app.module, "__path__") or find_spec(name) is None:
        return
    try:
        _import_with_submodules(name)
    except ModuleNotFoundError as error:
        # A library may ship tasks for a queue that the project does not use.
        if error.name not in OTHER_QUEUES or Path(app.name.partition(".")[0]).is_dir():
            raise
        sys.stderr.write(f"warning: {name} is left out: it needs {error.name}, which is not installed\n")


def _import_with_submodules(name: str) -> None:
    for below in pkgutil.iter_modules(getattr(import_module(name), "__path__", ())):
        if below.name not in _WITHOUT_TASKS and not below.name.startswith("test_"):
            _import_with_submodules(f"{name}.{below.name}")


def _modules_with_tasks() -> Iterator[str]:
    """Of all that are imported, the first that has each task. Not isinstance, which would evaluate lazy objects."""
    seen: set[int] = set()
    for name, module in list(sys.modules.items()):
        members = list(vars(module).values()) if type(module) is ModuleType else []
        tasks = {id(member) for member in members if not {TaskFunction, ForeignTask}.isdisjoint(type(member).__mro__)}
        if tasks - seen:
            seen |= tasks
            yield name
