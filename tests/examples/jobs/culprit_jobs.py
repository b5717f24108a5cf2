"""The functions of `test_cluster_shared_slots`."""

import asyncio
import os
import subprocess
import time

from rmqcluster.tasks import task

MIB = 1024 * 1024


async def behave(how):
    await asyncio.sleep(0.2)
    held = b"x" * 200 * MIB if how == "grow" else b""
    if how == "block":
        time.sleep(60)
    elif how == "crash":
        os.abort()
    elif how == "fork":
        for _ in range(6):
            subprocess.Popen(["sleep", "60"])
    while how == "burn":
        ends_at = time.process_time() + 1.5
        while time.process_time() < ends_at:
            pass
        await asyncio.sleep(0.5)
    await asyncio.sleep(0.4)
    await asyncio.sleep(0.4 if how == "well" else 60)
    return len(held)


@task(concurrency=100, memory="128MB", processes=4, cpu_seconds=1, wall_seconds=6, backoff_seconds=0.2)
async def default_retries(how):
    return await behave(how)


@task(concurrency=100, memory="128MB", retries=1, backoff_seconds=0.2)
async def one_retry(how):
    return await behave(how)


@task(concurrency=100, retries=0)
async def no_retry(how):
    return await behave(how)
