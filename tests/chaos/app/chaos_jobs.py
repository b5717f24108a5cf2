"""The functions of `make chaos TASKS=1`. They note their runs as the executable does."""

import asyncio
import time

from rmqcluster.tasks import current_task, secret, task


@task(retries=100, backoff_seconds=0.2, secrets=["record"])
def function(seconds, number):
    _note("start")
    time.sleep(seconds)
    return _end(number)


@task(retries=100, backoff_seconds=0.2, secrets=["record"])
async def coroutine(seconds, number):
    _note("start")
    await asyncio.sleep(seconds)
    return _end(number)


@task(retries=0, secrets=["record"])
def function_once(seconds, number):
    return function(seconds, number)


@task(concurrency=20, retries=100, backoff_seconds=0.2, secrets=["record"])
async def shared(seconds, number):
    return await coroutine(seconds, number)


@task(concurrency=20, retries=0, secrets=["record"])
async def shared_once(seconds, number):
    return await coroutine(seconds, number)


@task(idempotent=True, retries=100, backoff_seconds=0.2, secrets=["record"])
def harmless(seconds, number):
    return function(seconds, number)


@task(idempotent=True, concurrency=20, retries=100, backoff_seconds=0.2, secrets=["record"])
async def harmless_shared(seconds, number):
    return await coroutine(seconds, number)


def _end(number):
    return {"square": number**2, **_note("end")}


def _note(what):
    run = {"task": current_task().id, "attempt": current_task().attempt}
    with open(secret("record"), "a") as record:
        record.write(f"{run['task']} {run['attempt']} {what}\n")
    return run
