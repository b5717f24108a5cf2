"""Django with our task backend, its database, and a few tasks."""

import asyncio
from importlib import import_module
from uuid import uuid4

import django
import pytest
from django.conf import settings
from django.test import override_settings

from rmqcluster.tasks import Tasks
from rmqcluster.tasks.definition import of_tables
from rmqcluster.tasks.protocol import functions
from rmqcluster.tasks.storage.database import migrate
from tests.support.application_rig import (
    add,  # noqa: F401 - found beside the tasks of Django
    url_of,
)

PACKAGE = "django_tasks" if django.VERSION < (6,) else "django.tasks"
BACKEND = "rmqcluster.django.TaskBackend"
OPTIONS = {"retries": 2, "concurrency": 5}
if not settings.configured:
    settings.configure()
framework, signals, exceptions = (import_module(PACKAGE + part) for part in ("", ".signals", ".exceptions"))


def configured(**options):
    patient = {"BACKEND": BACKEND, "OPTIONS": OPTIONS | options}
    default = {"BACKEND": BACKEND, "QUEUES": ["default", "mail"], "OPTIONS": options}
    return override_settings(TASKS={"default": default, "patient": patient})


class Invoice:
    class DoesNotExist(Exception):
        pass


with configured():

    @framework.task
    def total(first, /, *more, priority=0, key=0):
        return (first + sum(more), priority, key)

    @framework.task(backend="patient")
    def fail(how):
        if how == "result":
            return uuid4()
        raise {"nested": Invoice.DoesNotExist, "builtin": KeyError}[how]("no")

    @framework.task(backend="patient", takes_context=True)
    async def introduce(context, word):
        await asyncio.sleep(1 / len(word) / 1000)
        result = context.task_result
        return [word, result.id, context.attempt, result.status, result.args, result.task.priority]

    urgent_total = total.using(priority=50)


@pytest.fixture(scope="module")
def database(server):
    server.blank()
    migrate(server.url)
    server.query("create role web login password 'web'")
    with configured(), Tasks(server.url) as tasks:
        tasks.apply(of_tables(functions.tables(functions.find([__name__]))))
        tasks.grant("web")
    url = url_of(server, "web", "web")
    with configured(database=url):
        yield server
    import_module("rmqcluster.django.database").client_of(url).close()


def undeployed():
    pass
