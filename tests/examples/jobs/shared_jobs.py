"""The functions of `test_slot_shared`."""

import asyncio
import logging
import os
import time
from pathlib import Path

from rmqcluster.tasks import DoNotRetry, Postpone, RetryIn, current_task, on_process_start, secret, task
from rmqcluster.tasks.protocol.control import SLOT_ID

ARRIVED, STARTS, HELD = [], [], []


@on_process_start
async def count_start():
    await asyncio.sleep(0)
    STARTS.append(os.getpid())


async def until(condition):
    while not condition():
        await asyncio.sleep(0.005)


@task(concurrency=100)
async def act(what="meet", others=1, record="", text=""):
    """Each waits until so many have begun in its process."""
    attempt = current_task().attempt
    print("before", attempt)
    ARRIVED.append(attempt)
    try:
        await until(lambda: len(ARRIVED) >= others)
        if record:
            note(record, "begun")
        await ACTS[what](record)
    finally:
        if record:
            note(record, "finally")
    logging.getLogger("shop").warning("after %s", attempt)
    await asyncio.to_thread(print, "thread", attempt)
    where = {"pid": os.getpid(), "loop": id(asyncio.get_running_loop()), "starts": len(STARTS)}
    return {"attempt": current_task().attempt, "size": len(text), "slot": SLOT_ID, **where}


@task
def plain():
    return os.getpid()


@task
async def third_time():
    if (number := current_task().try_number) < 3:
        raise ValueError(number)
    return number


def note(record, word):
    with Path(record).open("a") as file:
        file.write(f"{word}\n")


def raising(error):
    async def fail(_):
        raise error

    return fail


async def block(_):
    time.sleep(600)


async def stall(_):
    time.sleep(0.6)


async def crash(_):
    os.write(2, b"last words\n")
    os._exit(3)


async def grow(_):
    HELD.append(b"x" * 100 * 1024 * 1024)
    await asyncio.sleep(600)


async def spin(_):
    while True:
        await asyncio.sleep(0)


async def leak(_):
    print(secret("token"))
    raise ValueError(secret("token"))


ACTS = {
    "meet": lambda _: asyncio.sleep(0),
    "hang": lambda _: asyncio.sleep(600),
    "wait": lambda record: until(lambda: "go" in Path(record).read_text().split()),
    "raise": raising(ValueError("no")),
    "exit": raising(SystemExit(2)),
    "postpone": raising(Postpone()),
    "final": raising(DoNotRetry("never")),
    "later": raising(RetryIn(7)),
    **{function.__name__: function for function in (block, stall, crash, grow, spin, leak)},
}
