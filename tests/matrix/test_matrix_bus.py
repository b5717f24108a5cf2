"""Row K33: twenty processes on the bus, while each member is killed, hangs and returns."""

import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

from rmqcluster.client import Bus, BusSettings
from tests.support.clusters.cluster import Cluster
from tests.support.common import PATIENCE_SECONDS, wait_until

PROCESSES = 20
KNOWN_SECONDS = 15.0
GROWTH_MAX = 1.1
INSTANCE = """
import gc, sys, threading
from pathlib import Path

from rmqcluster.client import Bus, Cache

bus = Bus(sys.argv[1])
cache = Cache(bus, "value", Path("value").read_text)
bus.on("state", lambda _: [len(bus.peers()), cache.get()])
bus.on("memory", lambda _: (gc.collect(), sys.getallocatedblocks())[1])
threading.Event().wait()
"""


@pytest.mark.timeout(900)
def test_k33_twenty_processes_know_each_other_after_every_fault(formed: Cluster, tmp_path: Path) -> None:
    """Within 15 s of the member's return every pair does and every copy is right; memory stays flat."""
    value = tmp_path / "value"
    value.write_text("first")
    with ExitStack() as ends:
        for number in range(PROCESSES):
            process = subprocess.Popen([sys.executable, "-c", INSTANCE, f"p{number}"], env=formed.told(), cwd=tmp_path)
            ends.enter_context(process)
            ends.callback(process.kill)
        bus = ends.enter_context(Bus("test", BusSettings(formed.servers(user="app1", secret="application"))))

        def all_are_right() -> bool:
            answers = bus.ask("state", timeout=2).values
            return list(answers.values()) == [[PROCESSES + 1, value.read_text()]] * PROCESSES

        wait_until(all_are_right, PATIENCE_SECONDS, "all have started")
        blocks = max(bus.ask("memory").values.values())
        for number in formed.numbers:
            for fault in (formed.kill, formed.pause):
                fault(number)
                value.write_text(f"{fault.__name__} {number}")
                bus.changed("value")
                wait_until(all_are_right, PATIENCE_SECONDS, f"all are right during {value.read_text()}")
                formed.heal()
                wait_until(formed.is_united, PATIENCE_SECONDS, "the brokers see each other")
                wait_until(all_are_right, KNOWN_SECONDS, f"all are right after {value.read_text()}")
        assert max(bus.ask("memory").values.values()) < GROWTH_MAX * blocks
