"""`messages move` against a shovel with `on-confirm`, from a classic queue to a quorum queue of three members.

The command is timed whole, with its start. The shovel is timed until the target has every message.
"""

import json
import os
import subprocess
import sys
import time
import uuid
from contextlib import suppress
from functools import partial
from itertools import repeat

from bench.rivals import LIMIT_SECONDS, Cluster, Say, laid_out, until
from bench.table import Row, middle
from rmqcluster.base.config.settings import Secret
from rmqcluster.base.retry import Retry
from rmqcluster.broker.http import ManagementClient, StatusError
from rmqcluster.client.servers import Servers
from rmqcluster.deploy.demo import layout, setups
from rmqcluster.deploy.demo.state import HOST
from rmqcluster.operate.transfer.content import RawMessage, join_properties
from rmqcluster.operate.transfer.mover import Mover

ROUNDS, TIMES = 3, 10
RATIO_MIN, MIB_MAX, GROWTH_MAX = 0.8, 100, 1.1
MESSAGE = RawMessage(b"", b"key", join_properties({"delivery_mode": b"\2"}), bytes(1024))
SOURCE, TARGET = "bench.source", "bench.target"
SHOVEL = "/api/parameters/shovel/%2Ffog"
# The kernel's peak for a child includes what its parent had, so the command reports its own.
COMMAND = """
import sys
from rmqcluster.cli.main import run
code = run(sys.argv[1:])
print(next(line.split()[1] for line in open("/proc/self/status") if line.startswith("VmHWM")))
sys.exit(code)
"""


def measure(messages: int, say: Say) -> list[Row]:
    """The rows of the report."""
    ours, theirs, peaks = [], [], []
    with laid_out() as cluster:
        layout.write(cluster.demo.directory / setups.PLUGINS, "[rabbitmq_management,rabbitmq_shovel].\n", cluster.owner)
        cluster.form_supervised()
        with Mover(Servers(cluster.servers(1))) as mover:
            for turn in range(ROUNDS):
                _fill(cluster, mover, messages)
                seconds, mib = _by_command(cluster, messages)
                _fill(cluster, mover, messages)
                ours.append(messages / seconds)
                theirs.append(messages / _by_shovel(cluster, mover, messages))
                peaks.append(mib)
                say(f"round {turn + 1}/{ROUNDS}: {ours[-1]:,.0f}/s in {mib:.0f} MiB, shovel {theirs[-1]:,.0f}/s")
            _fill(cluster, mover, TIMES * messages)
            _, large = _by_command(cluster, TIMES * messages)
    ratio, peak = middle(ours) / middle(theirs), max(peaks)
    rates = f"{middle(ours):,.0f}/s", f"shovel: {middle(theirs):,.0f}/s"
    is_flat = large <= min(MIB_MAX, GROWTH_MAX * peak)
    return [
        Row("`messages move`, classic to quorum queue", *rates, f"{ratio:.2f}", f"≥ {RATIO_MIN}", ratio >= RATIO_MIN),
        Row("its peak memory", f"{peak:.0f} MiB", "-", "-", f"≤ {MIB_MAX} MiB", peak <= MIB_MAX),
        Row("the same, with ten times as many messages", f"{large:.0f} MiB", f"the row above: {peak:.0f} MiB",
            f"{large / peak:.2f}", f"≤ {GROWTH_MAX}", is_flat),
    ]  # fmt: skip


def admin_api(cluster: Cluster) -> ManagementClient:
    account, port = cluster.account(), cluster.demo.node(1).management_port
    return ManagementClient(f"{HOST}:{port}", account.user, Secret(account.password))


def _fill(cluster: Cluster, mover: Mover, messages: int) -> None:
    """Both queues are new. A quorum queue cannot be declared until its namesake's replicas are gone."""
    for name, kind in ((SOURCE, "classic"), (TARGET, "quorum")):
        path, queue = f"/api/queues/%2Ffog/{name}", {"durable": True, "arguments": {"x-queue-type": kind}}
        with suppress(StatusError):  # in the first round
            admin_api(cluster).send("DELETE", path)
        Retry(LIMIT_SECONDS, 0.5, (StatusError,)).call(partial(admin_api(cluster).send, "PUT", path, queue))
    mover.put(SOURCE, repeat(MESSAGE, messages))


def _by_command(cluster: Cluster, messages: int) -> tuple[float, float]:
    """Its seconds, and its peak of memory in MiB."""
    argv = [sys.executable, "-c", COMMAND, "--demo", "messages", "move", SOURCE, TARGET, "--json"]
    environment, began = {**os.environ, "DEMO_DIR": str(cluster.demo.directory)}, time.monotonic()
    said = subprocess.run(argv, env=environment, check=True, stdout=subprocess.PIPE, text=True).stdout
    seconds = time.monotonic() - began
    result, _, kib = said.rstrip().rpartition("\n")
    assert json.loads(result)["messages"] == messages, result
    return seconds, int(kib) / 1024


def _by_shovel(cluster: Cluster, mover: Mover, messages: int) -> float:
    ends = {"src-uri": "amqp:///%2Ffog", "src-queue": SOURCE, "dest-uri": "amqp:///%2Ffog", "dest-queue": TARGET}
    shovel = {"value": ends | {"ack-mode": "on-confirm"}}
    path, began = f"{SHOVEL}/bench-{uuid.uuid4()}", time.monotonic()
    admin_api(cluster).send("PUT", path, shovel)
    until(lambda: mover.count(TARGET) >= messages, "the shovel's end", 0.1)
    seconds = time.monotonic() - began
    admin_api(cluster).send("DELETE", path)
    return seconds
