"""Functions for the workers of the tests."""

import asyncio
import os
import time
from pathlib import Path

from rmqcluster.tasks import Tasks, secret, task


@task(retries=0, backoff_seconds=0)
def square(number):
    return number**2


@task
async def greet(name, ending="!"):
    await asyncio.sleep(0)
    return {"words": f"Hello, {name}{ending}"}


@task(retries=0)
def fail(words):
    raise LookupError(words)


@task
def linger(notes):
    print("lingering")
    Path(notes).write_text(str(os.getpid()))
    time.sleep(600)


@task(backoff_seconds=0)
def square_by_subtask(number):
    with Tasks() as tasks:
        return tasks.result(tasks.submit(square, number, key=f"of {number}"), 600)


@task
def variable(name):
    return os.environ.get(name)


@task(secrets=["api_key"])
def reversed_key():
    return secret("api_key")[::-1]
