"""What only happens with Mnesia, which clusters founded on RabbitMQ 4.1 or older use."""

from collections.abc import Callable

import pytest

from tests.support.clusters.cluster import Cluster
from tests.support.common import PATIENCE_SECONDS, series_with_mnesia, wait_until

RESUMES = "rabbit_outside_app_process"  # in a minority that RabbitMQ paused: starts it again when the peers are back
STANDS_BY = f"is_pid(whereis({RESUMES})) andalso whereis(rabbit) =:= undefined."


@pytest.mark.slow
def test_a_paused_broker_whose_start_failed_is_restarted(make_cluster: Callable[..., Cluster]) -> None:
    """Nothing in its VM would start RabbitMQ again, and its peers wait for its tables: it does not stay like that."""
    cluster = make_cluster(series=series_with_mnesia())
    cluster.form()
    broker = cluster.broker_pid(1)
    cluster.kill(2, 3)
    wait_until(
        lambda: "true" in cluster.ctl(1, "eval", STANDS_BY), PATIENCE_SECONDS, "it is stopped and waits for its peers"
    )
    cluster.ctl(1, "eval", f"exit(whereis({RESUMES}), kill).")
    cluster.start(2, 3)
    wait_until(lambda: cluster.logged(1, "stopped its application"), PATIENCE_SECONDS, "it is looked into")
    wait_until(
        lambda: cluster.has_broker(1) and cluster.broker_pid(1) != broker, PATIENCE_SECONDS, "a new broker boots"
    )
    cluster.await_members()
