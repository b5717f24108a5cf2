"""How long a rolling restart of three hosts takes: by `restart` over ssh, and with the manual's commands on each host.

Both take turns on one cluster with a real systemd, under counted traffic. This needs root.
"""

import os
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

from bench.rivals import Say
from bench.table import Row, middle, spread
from tests.support.systemd.files import system_root
from tests.support.systemd.testbed import systemd_hosts
from tests.support.systemd.workstation import Workstation, install

TARGET_RATIO = 1.2
NAMES = ("mq1", "mq2", "mq3")
BY_HAND = 'rmqcluster drain "$(hostname -s)" --wait --yes && systemctl restart rmqcluster && rmqcluster wait --whole'


def version() -> str:
    """Return the version of the hosts' RabbitMQ, which is Debian's."""
    [directory] = (system_root() / "usr/lib/rabbitmq/lib").glob("rabbitmq_server-*")
    return str(directory.name).partition("-")[2]


def measure(rounds: int, say: Say) -> list[Row]:
    """Return the rows of the report."""
    with tempfile.TemporaryDirectory() as top, systemd_hosts(NAMES) as testbed:
        shop = Workstation(testbed, install(Path(top)), Path(top, "shop"))
        shop.type("init", "--no-production", "--hosts", ",".join(NAMES))
        shop.type("up")
        return compare(shop, rounds, say)


def compare(shop: Workstation, rounds: int, say: Say) -> list[Row]:
    ours = []
    theirs = []
    with shop.counted_traffic():
        for turn in range(rounds):
            ours.append(_seconds(shop, _by_restart))
            theirs.append(_seconds(shop, _by_hand))
            load = os.getloadavg()[0]
            say(f"round {turn + 1}/{rounds}: {ours[-1]:.1f} s, by hand {theirs[-1]:.1f} s, load {load:.1f}")
    ratio = middle(ours) / middle(theirs)
    what = "duration of `restart` on three hosts"
    by_hand = f"by hand: {spread(theirs)}"
    return [Row(what, spread(ours), by_hand, f"{ratio:.2f}", f"≤ {TARGET_RATIO:g}", ratio <= TARGET_RATIO)]


def _seconds(shop: Workstation, restart: Callable[[Workstation], None]) -> float:
    shop.type("wait", "--whole")
    before = shop.invocations()
    began_at = time.monotonic()
    restart(shop)
    seconds = time.monotonic() - began_at
    assert not shop.invocations().items() & before.items(), "every member was restarted"
    return seconds


def _by_restart(shop: Workstation) -> None:
    shop.type("restart", "--yes")


def _by_hand(shop: Workstation) -> None:
    for destination in shop.project.hosts:
        shop.ssh(destination, BY_HAND)
