"""A vhost whose recovery hangs on a real cluster: the advice of `status` leads to HEALTHY."""

import re

import pika
import pytest

from rmqcluster.base.retry import Retry
from rmqcluster.cluster.core.queues.parts import HUNG_SECONDS
from tests.support import hanging_vhost
from tests.support.clusters.cluster import PERSISTENT, Cluster, drain
from tests.support.common import PATIENCE_SECONDS

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]
BODIES = [bytes([number]) * 8192 for number in range(20)]


def await_status(cluster: Cluster, text: str, seconds: float = PATIENCE_SECONDS) -> str:
    status = ""

    def is_missing() -> bool:
        nonlocal status
        status = " ".join(cluster.cli(1, "status").stdout.split())
        return text not in status

    assert not Retry(seconds, 5.0).until_gone(is_missing), f"never {text!r} in: {status}"
    print(status)
    return status


def test_the_advice_for_a_hanging_vhost_leads_to_healthy(cluster: Cluster) -> None:
    cluster.form()
    with cluster.channel(2) as channel:
        arguments = {"x-queue-type": "classic", "x-queue-leader-locator": "client-local"}
        channel.queue_declare("kept", durable=True, arguments=arguments)
        for body in BODIES:
            channel.basic_publish("", "kept", body, PERSISTENT)
    before = cluster.broker_pids()
    cluster.ctl(2, "eval", f"{hanging_vhost.hang('/fog')}.")
    with pytest.raises(pika.exceptions.AMQPError), cluster.channel(2):
        pass

    assert "restart-broker" not in await_status(cluster, "while it loads its data")
    status = await_status(cluster, "restart-broker", HUNG_SECONDS + PATIENCE_SECONDS)
    assert "DEGRADED" in status
    assert "clients OK" not in status
    assert cluster.broker_pids() == before

    advised = re.search(r"DO .*rmqcluster (restart-broker \S+)", status)[1].split()
    done = cluster.cli(1, *advised, answer="y\n")
    assert done.returncode == 0, done.stderr
    await_status(cluster, "HEALTHY")

    assert [number for number, pid in cluster.broker_pids().items() if pid != before[number]] == [2]
    assert any("ended the broker of" in text for text in cluster.history("done"))
    with cluster.channel(2) as channel:
        assert drain(channel, "kept") == BODIES
