"""The application of test_slot_functions.py."""

import asyncio
import ctypes
import getpass
import logging
import mmap
import multiprocessing
import os
import random
import resource
import signal
import subprocess
import sys
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

from rmqcluster.tasks.protocol.functions import Postpone, secret, task

MIB = 1024 * 1024
IMPORTED_BY, MODEL, SEEN = os.getpid(), b"x" * (48 * MIB), []
tempfile.gettempdir()
print("said at import")


class Unprintable(Exception):
    def __str__(self):
        raise RuntimeError


@task
def add(a, b=1):
    print("printed")
    logging.getLogger("shop").info("logged")
    os.system("echo from a shell > /dev/stderr")
    return a + b


@task
async def later(text):
    await asyncio.sleep(0)
    return text.upper()


@task
async def nap(seconds):
    await asyncio.sleep(seconds)


@task
def stall():
    print("working", end="")
    print("...", end="", file=sys.stderr)
    time.sleep(600)


@task
def about():
    SEEN.append(1)
    descriptors = []
    for one in Path("/proc/self/fd").iterdir():
        with suppress(OSError):
            descriptors.append(os.readlink(one))
    return {
        "warm": IMPORTED_BY,
        "pid": os.getpid(),
        "uid": os.getuid(),
        "seen": len(SEEN),
        "random": random.random(),
        "places": [str(Path.home()), os.getcwd(), tempfile.gettempdir()],
        "user": getpass.getuser(),
        "environment": dict(os.environ),
        "started with": Path("/proc/self/environ").read_text(),
        "descriptors": descriptors,
        "score": int(Path("/proc/self/oom_score_adj").read_text()),
        "blocked": len(signal.pthread_sigmask(signal.SIG_BLOCK, [])),
        "files": resource.getrlimit(resource.RLIMIT_NOFILE)[0],
    }


@task
def fail(how):
    errors = {
        "plain": ValueError("no such thing"),
        "type": TypeError("its own"),
        "exit": SystemExit(0),
        "cancelled": asyncio.CancelledError(),
        "odd": ValueError("a\0b\udc80c"),
        "huge": ValueError("\U0001f600" * 3 * MIB),
        "unprintable": Unprintable(),
        "postpone": Postpone("not yet"),
    }
    raise errors[how]


@task
async def fail_later():
    raise KeyError("k")


@task
def give(what):
    deep = []
    for _ in range(200):
        deep = [deep]
    if what == "nothing":
        os._exit(0)
    if what == "crash":
        ctypes.string_at(0)
    return {"set": {1}, "nan": float("nan"), "huge": "x" * MIB, "deep": deep}[what]


@task
def square(number):
    return number * number


@task
def ordinary():
    together, untouched = threading.Barrier(64), mmap.mmap(-1, 4096 * MIB, flags=mmap.MAP_PRIVATE)
    with ThreadPoolExecutor(64) as threads:
        met = len(set(threads.map(lambda _: together.wait(), range(64))))
    with multiprocessing.get_context("fork").Pool(2) as pool:
        squares = pool.map(square, [2, 3])
    if os.fork() == 0:
        return "a second result"
    os.wait()
    return [met, len(untouched), squares, subprocess.check_output(["echo", "hi"], text=True)]


@task
def hold(mib, seconds=0.0, forks=0, own=False, hidden=False):
    signal.signal(signal.SIGTERM, signal.SIG_IGN)
    if hidden:
        ctypes.CDLL(None).prctl(4, 0, 0, 0, 0)
    kept = [b"x" * (mib * MIB)]
    for _ in range(forks):
        if os.fork() == 0:
            kept.append(b"y" * (mib * MIB * own))
            break
    time.sleep(seconds)


@task
def wait_for(path):
    while not Path(path).exists():
        time.sleep(0.01)


@task
def grow():
    signal.signal(signal.SIGTERM, signal.SIG_IGN)
    return len([b"x" * (4 * MIB) for _ in range(400)])


@task
def read_mapped(path):
    with open(path, "rb") as file, mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ) as mapped:
        return sum(mapped[::4096])


@task
def spin(seconds):
    while time.process_time() < seconds:
        pass


@task
def linger(record, seconds=0.0):
    daemon = subprocess.Popen(["sh", "-c", "trap '' TERM; exec sleep 600"], start_new_session=True)
    Path("left").touch()
    Path(record).write_text(f"{IMPORTED_BY} {os.getpid()} {daemon.pid} {os.getcwd()}")
    time.sleep(seconds)


@task
def disturb(how):
    """What a careless task may do to its parent."""
    if how == "limit":
        resource.prlimit(os.getppid(), resource.RLIMIT_NOFILE, (50, 50))
    else:
        os.kill(os.getppid(), signal.Signals[how])
        time.sleep(20 if how == "SIGKILL" else 0.1)  # Its result must not overtake the news of that end.


@task
def can_read(paths):
    found = []
    for path in paths:
        with suppress(PermissionError):
            os.close(os.open(path, os.O_RDONLY))
            found.append(path)
    return found


@task
def tell(name, padding=0):
    value = secret(name)
    print(value, repr(value), "." * padding, file=sys.stderr)
    if padding:
        return len(value)
    raise ValueError(f"refused {value}", value.encode())


@task
def step(do="", amount=0):  # noqa: C901 - one function, so that the runs can share a process
    """Says what it finds, and then does something that the next run might notice."""
    found = {"pid": os.getpid(), "files": os.listdir(), "environment": dict(os.environ)}
    found |= {"places": [os.getcwd(), tempfile.gettempdir()], "alarm": signal.alarm(0)}
    if do == "litter":
        Path("left").touch()
        os.environ.update(LEFT="1", LANG="left")
        del os.environ["USER"]
        signal.alarm(100)
        print("no newline", end="")
        ctypes.CDLL(None).printf(b", from C")
    elif do == "spin":
        spin(time.process_time() + amount)
    elif do == "touch":
        len(b"x" * (amount * MIB))
    elif do == "keep":
        SEEN.append(b"x" * (amount * MIB))
    elif do == "copy":
        ctypes.memset(MODEL, ord("x"), amount * MIB)
    elif do == "thread":
        threading.Thread(target=time.sleep, args=[600]).start()
    elif do == "process":
        SEEN.append(subprocess.Popen(["sleep", "600"]))
    elif do == "orphan":
        os.system("sleep 600 &")
    elif do == "leak":
        SEEN.extend(os.dup(2) for _ in range(150))
    elif do == "stream":
        sys.stdout = sys.stderr
    elif do == "budget":
        resource.setrlimit(resource.RLIMIT_CPU, (amount, amount))
    elif do == "raise":
        raise ValueError
    elif do == "die":
        Path(amount).write_text(Path(amount).read_text() + "ran")
        os.kill(os.getpid(), signal.SIGKILL)
    elif do == "obey":
        signal.signal(signal.SIGTERM, lambda *_: SEEN.append("ended"))
        Path(amount).write_text("runs")
        while "ended" not in SEEN:
            time.sleep(0.01)
    elif do == "restless":
        signal.signal(signal.SIGUSR1, lambda *_: spin(600))
    return found


@task
async def loop_number():
    SEEN.append(asyncio.get_running_loop())
    return len(set(SEEN))
