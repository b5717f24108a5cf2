"""Imports the tasks framework that the project uses: `django.tasks`, or its backport `django_tasks`."""

from datetime import datetime
from importlib import import_module
from typing import Any

import django
from django.conf import settings

_IS_BACKPORT = django.VERSION < (6,) or any(app.partition(".")[0] == "django_tasks" for app in settings.INSTALLED_APPS)
_PACKAGE = "django_tasks" if _IS_BACKPORT else "django.tasks"

base: Any = import_module(f"{_PACKAGE}.base")
backends: Any = import_module(f"{_PACKAGE}.backends.base")
exceptions: Any = import_module(f"{_PACKAGE}.exceptions")
signals: Any = import_module(f"{_PACKAGE}.signals")
normalize_json = import_module("django_tasks.utils" if _IS_BACKPORT else "django.utils.json").normalize_json


def project_time(moment: datetime | None) -> datetime | None:
    """Convert a time to the project's convention: without `USE_TZ`, times are naive and local."""
    return moment if moment is None or settings.USE_TZ else moment.astimezone().replace(tzinfo=None)


def update(result: Any, **fields: object) -> None:
    """Set fields of a frozen dataclass. A `TaskResult` is frozen, even for the backend that has to fill it in."""
    for name, value in fields.items():
        object.__setattr__(result, name, value)
