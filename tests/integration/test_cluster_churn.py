"""Queues, connections and virtual hosts that come and go are no fault, and hide none."""

import time

import pytest

from tests.support.churn import QUORUM, Churn
from tests.support.common import PATIENCE_SECONDS, wait_until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(1500)]
CHURN_SECONDS = 600
STOP_REPLICA = (
    '{ok, Q} = rabbit_amqqueue:lookup(rabbit_misc:r(<<"/fog">>, queue, <<"lasting">>)), '
    "ra:stop_server(quorum_queues, {element(1, amqqueue:get_pid(Q)), node()})."
)


def test_ten_minutes_of_churn_are_healthy(cluster):
    def is_at_rest():
        status = cluster.status(1) or {}
        return status.get("verdict") == "healthy" and status["operation"] is None

    def stuck_reasons():
        return [reason for reason in (cluster.status(1) or {}).get("reasons", ()) if "2/3 replicas" in reason]

    cluster.form()
    wait_until(is_at_rest, PATIENCE_SECONDS, "the new cluster is at rest")
    with cluster.channel(1) as channel:
        channel.queue_declare("lasting", durable=True, arguments=QUORUM)
    cluster.ask(1, "rebalance", "--yes")
    wait_until(is_at_rest, PATIENCE_SECONDS, "its leaders are spread")
    cluster.heal()

    with Churn(cluster) as churn:
        ends_at = time.monotonic() + CHURN_SECONDS
        while time.monotonic() < ends_at:
            status = wait_until(lambda: cluster.status(1), PATIENCE_SECONDS, "a member answers")
            assert status["verdict"] == "healthy", status["reasons"]
            time.sleep(1)
        print(dict(churn.rounds), f"{len(churn.errors)} errors", churn.errors[:5])
        assert len(churn.rounds) == 6, churn.errors[:5]
        assert [cluster.history(kind) for kind in ("operation", "done", "refused", "failed")] == [[]] * 4

        churn.numbers = (1, 2)
        cluster.ask(1, "rebalance", "--yes")
        cluster.ctl(3, "eval", STOP_REPLICA)
        [reason] = wait_until(stuck_reasons, PATIENCE_SECONDS, "the stopped replica is reported")
        assert reason.startswith("1 queue at")
        wait_until(is_at_rest, PATIENCE_SECONDS, "the stopped replica is repaired")
        assert [text for text in cluster.history("done") if "started again" in text and "lasting" in text]
        cluster.ask(1, "drain", cluster.name(3), "--yes")
