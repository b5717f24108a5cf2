"""A migration's forwarder against a shovel with `on-confirm`: from a classic queue of a stock broker to a quorum queue.

Both are timed while the backlog flows, without their start, and read from the same source over TCP.
"""

import os
import subprocess
import sys
import time
from collections.abc import Callable
from dataclasses import replace
from itertools import repeat
from urllib.parse import quote

from bench.mover import MESSAGE, RATIO_MIN, ROUNDS, admin_api
from bench.rivals import LIMIT_SECONDS, Cluster, Say, laid_out, until
from bench.table import Row, middle
from rmqcluster.base.config.table import SOURCE_PASSWORD
from rmqcluster.broker.version import find_scripts
from rmqcluster.client.servers import Servers
from rmqcluster.deploy.demo import layout, setups
from rmqcluster.operate.transfer.mover import Mover
from tests.support import stock

VHOST, QUEUE = "moving", "backlog"
SHOVEL = f"/api/parameters/shovel/{VHOST}/bench"


def measure(messages: int, say: Say) -> list[Row]:
    """The rows of the report."""
    ours, theirs = [], []
    with laid_out() as cluster, stock.stock_brokers(find_scripts(os.environ)) as source:
        layout.write(cluster.demo.directory / setups.PLUGINS, stock.PLUGINS, cluster.owner)
        cluster.form_supervised()
        api, account = admin_api(cluster), cluster.servers(1)[0]
        source.api("PUT", f"vhosts/{VHOST}", {})
        source.api("PUT", f"queues/{VHOST}/{QUEUE}", {"durable": True})
        migrate = [sys.executable, "-m", "rmqcluster", "--demo", "migrate"]
        begin = [*migrate, "--from", source.url, "--vhost", VHOST, "--yes"]
        _run(cluster, begin)
        _run(cluster, [*migrate, "--abort"])
        api.send("PUT", f"/api/permissions/{VHOST}/{account.user}", dict.fromkeys(("configure", "write", "read"), ".*"))
        uri = f"amqp://{stock.USER}:{quote(stock.PASSWORD, '')}@{source.host}:{source.amqp[0]}/{VHOST}"
        shovel = {"src-uri": uri, "src-queue": QUEUE, "dest-uri": f"amqp:///{VHOST}", "dest-queue": QUEUE}
        with Mover(source.servers(VHOST)) as old, Mover(Servers([replace(account, vhost=VHOST)])) as new:

            def rate(start: Callable[[], object]) -> float:
                api.send("DELETE", f"/api/queues/{VHOST}/{QUEUE}/contents")
                old.put(QUEUE, repeat(MESSAGE, messages))
                start()
                until(lambda: new.count(QUEUE), "the first message")
                first, began = new.count(QUEUE), time.monotonic()
                until(lambda: new.count(QUEUE) >= messages, "the last message", 0.1)
                return (messages - first) / (time.monotonic() - began)

            for turn in range(ROUNDS):
                ours.append(rate(lambda: _run(cluster, begin)))
                _run(cluster, [*migrate, "--abort"])
                theirs.append(rate(lambda: api.send("PUT", SHOVEL, {"value": shovel | {"ack-mode": "on-confirm"}})))
                api.send("DELETE", SHOVEL)
                say(f"round {turn + 1}/{ROUNDS}: {ours[-1]:,.0f}/s, shovel {theirs[-1]:,.0f}/s")
    ratio, rates = middle(ours) / middle(theirs), (f"{middle(ours):,.0f}/s", f"shovel: {middle(theirs):,.0f}/s")
    return [Row("forwarding a backlog", *rates, f"{ratio:.2f}", f"≥ {RATIO_MIN}", ratio >= RATIO_MIN)]


def _run(cluster: Cluster, argv: list[str]) -> None:
    variables = {layout.DIRECTORY_VARIABLE: str(cluster.demo.directory), SOURCE_PASSWORD.name: stock.PASSWORD}
    subprocess.run(argv, env=os.environ | variables, check=True, stdout=subprocess.DEVNULL, timeout=LIMIT_SECONDS)
