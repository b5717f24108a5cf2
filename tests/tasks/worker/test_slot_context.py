"""What a task sets in its context ends with it. What the imports and `on_process_start` set there stays."""

import json
from contextlib import closing

import pytest

from rmqcluster.tasks.protocol.messages import Limits, Offer, Ticket
from rmqcluster.tasks.worker.seats import SharedSlot
from tests.support.slot_rig import Caller, project

SETTINGS = 'TIME_ZONE, FORCE_SCRIPT_NAME = "UTC", "/shop/"'
JOBS = """
import decimal, itertools, os
from contextvars import ContextVar
from asgiref.local import Local
from django import urls
from django.core.cache import caches
from django.utils import timezone, translation
from django_tasks import task_backends
from rmqcluster.tasks import current_task, on_process_start, on_task_end, on_task_start, task

VARIABLES = {name: ContextVar(name, default="unset") for name in ("none", "import", "process", "async process")}
HOOKED, TOKENS, LOCAL, NUMBERS = ContextVar("hooked", default=None), [], Local(), itertools.count()
VARIABLES["import"].set("kept")
LOCAL.tenant, decimal.getcontext().prec = "kept", 12
on_process_start(lambda: VARIABLES["process"].set("kept"))

@on_process_start
async def start():
    VARIABLES["async process"].set("kept")
    decimal.getcontext().rounding = decimal.ROUND_UP

@on_task_start
async def enter(task):
    TOKENS.append(HOOKED.set(task.attempt))

@on_task_end
def leave(task):
    HOOKED.reset(TOKENS.pop())

@task
def plain():
    backends = caches["default"], task_backends["default"]
    seen = {
        "pid": os.getpid(),
        "variables": [*(variable.get() for variable in VARIABLES.values()), LOCAL.tenant],
        "is_hooked": HOOKED.get() == current_task().attempt,
        "decimal": [decimal.getcontext().prec, decimal.getcontext().rounding],
        "locale": [translation.get_language(), timezone.get_current_timezone_name()],
        "urls": [urls.get_script_prefix(), urls.get_urlconf()],
        "backends": [vars(backend).setdefault("number", next(NUMBERS)) for backend in backends],
    }
    for variable in VARIABLES.values():
        variable.set("leaked")
    LOCAL.tenant, decimal.getcontext().prec = "leaked", 3
    translation.activate("de"), timezone.activate("Asia/Tokyo")
    urls.set_script_prefix("/leaked/"), urls.set_urlconf("leaked")
    return seen

@task
async def later():
    return plain()
"""
AT_THE_START = {
    "variables": ["unset", "kept", "kept", "kept", "kept"],
    "is_hooked": True,
    "decimal": [12, "ROUND_UP"],
    "locale": ["en-us", "UTC"],
    "urls": ["/shop/", None],
    "backends": [0, 1],
    "log": "",
}


@pytest.fixture(scope="module")
def caller():
    with project() as place:
        (place / "jobs.py").write_text(JOBS)
        (place / "settings.py").write_text(SETTINGS)
        with closing((started := Caller(place, environment={"DJANGO_SETTINGS_MODULE": "settings"})).slots):
            yield started


@pytest.mark.ci
@pytest.mark.parametrize(("function", "concurrency"), [("plain", 1), ("later", 1), ("later", 2)])
def test_each_task_of_a_process_begins_with_the_same_context_and_backends(caller, function, concurrency):
    seen = []
    for attempt in range(3):
        how = Ticket("call", attempt, "token"), "job", "", "", Limits(), b"", f"jobs:{function}"
        caller.slots.start(Offer(*how, concurrency=concurrency), SharedSlot("job", (), 2) if concurrency > 1 else None)
        result = caller.result()
        assert not result.error, result.log
        seen.append(json.loads(result.output) | {"log": result.log})
    assert seen == [AT_THE_START | {"pid": seen[0]["pid"]}] * 3
