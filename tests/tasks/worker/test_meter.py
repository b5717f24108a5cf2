"""What the meter counts while a run's processes come and go."""

import subprocess
import sys
import time
from pathlib import Path
from types import SimpleNamespace

from rmqcluster.base.process.memory import proportional_bytes
from rmqcluster.tasks.protocol.messages import Limits
from rmqcluster.tasks.worker import watch

WARM = """
import os
imported = b"x" * (48 << 20)
if not (child := os.fork()):
    os.read(0, 1)
    os._exit(0)
print(child, flush=True)
os.wait()
print("ended", flush=True)
os.read(0, 1)
"""


def test_a_process_that_ends_while_it_is_counted_is_not_charged_for_the_imports(monkeypatch):
    with subprocess.Popen(
        [sys.executable, "-c", WARM], stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0
    ) as warm:
        child, shares = int(warm.stdout.readline()), []

        def count_and_end(pid):
            shares.append(proportional_bytes(pid))
            warm.stdin.write(b".")
            assert warm.stdout.readline() == b"ended\n"
            return shares[-1]

        usage = SimpleNamespace(holders=(child,), cpu_seconds=0.0, processes=1)
        monkeypatch.setattr(watch, "usage_below", lambda *_: usage)
        monkeypatch.setattr(watch, "proportional_bytes", count_and_end)
        with Path(f"/proc/{warm.pid}/smaps_rollup").open("rb") as rollup:
            running = SimpleNamespace(warm=warm.pid, since=child, rollup=rollup.fileno(), spent_seconds=0.0)
            meter = watch.Meter(running, Limits(), None, time.monotonic())
            meter.look(time.monotonic())
    assert shares[0] > 24 * watch.MIB
    assert meter.memory_bytes < 2 * watch.MIB
