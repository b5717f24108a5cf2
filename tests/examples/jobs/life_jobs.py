"""The application of test_slot_life.py. Hooks and functions say what happens through the file that RECORD names."""

import asyncio
import atexit
import logging
import os
import signal
import tempfile
import threading
import time
from dataclasses import asdict
from pathlib import Path

from rmqcluster.tasks import (
    DoNotRetry,
    Postpone,
    RetryIn,
    TimeLimitExceeded,
    current_task,
    on_process_start,
    on_task_end,
    on_task_failure,
    on_task_start,
    task,
)

SCRATCH, KEPT = tempfile.TemporaryDirectory(), []
logging.basicConfig(format="its own format: %(message)s")


def note(words):
    with Path(os.environ["RECORD"]).open("a") as record:
        record.write(f"{words}\n")


class Reporter(logging.Handler):
    def emit(self, record):
        note(f"logged {record.getMessage()}: {record.exc_info[0].__name__}")


logging.getLogger().addHandler(Reporter(logging.ERROR))
atexit.register(lambda: note(f"exit {os.getpid()}"))


@on_process_start
async def process_start():
    note("process")
    KEPT.append(asyncio.create_task(asyncio.Event().wait()))


@on_task_start
def task_start(task):
    note(f"start {task.name}")
    if task.key == "bad start":
        raise OSError("in a hook")


@on_task_failure
async def task_failure(task, error):
    note(f"failure {type(error).__name__}")


@on_task_end
def task_end(task):
    note("end")
    if task.key == "bad end":
        raise OSError("in a hook")


def act(how):
    errors = {"final": DoNotRetry("no"), "later": RetryIn(90), "postpone": Postpone(), "stop": StopIteration()}
    if how in errors:
        raise errors[how]
    if how == "tell":
        print(os.environ["TOKEN"])
        raise ValueError(os.environ["TOKEN"])
    if how == "thread":
        threading.Timer(0.05, note, ["thread"]).start()
    if how == "stuck":
        threading.Thread(target=threading.Event().wait).start()
    if how == "crash at exit":
        atexit.register(os.abort)
        threading.Thread(target=threading.Event().wait, daemon=True).start()
    found = {"pid": os.getpid(), "task": asdict(current_task()), "scratch": Path(SCRATCH.name).exists()}
    return {1} if how == "set" else found


@task
def plain(how=""):
    return act(how)


@task
async def later(how=""):
    if how == "stray":
        KEPT.append(asyncio.create_task(wait("waits")))
    await asyncio.to_thread(current_task)
    return act(how)


@task
def hang(how):
    if how == "handles":
        signal.signal(signal.SIGTERM, lambda *_: note("SIGTERM") or os._exit(3))
    while True:
        try:
            print("asleep", flush=True)
            time.sleep(600)
        except Exception:
            note("swallowed")
        except TimeLimitExceeded:
            note("interrupted")
            if how != "stubborn":
                raise


@task
async def wait(how):
    try:
        print("asleep", flush=True)
        time.sleep(600) if how == "blocks" else await asyncio.sleep(600)
    except TimeLimitExceeded:
        await asyncio.sleep(0)
        note("interrupted")
        raise
    finally:
        note("finally")
