"""The network between all members fails for less than the grace period."""

import time
from contextlib import closing

import pytest

from rmqcluster.base.config.policy import Policy
from tests.support.clusters.netcluster import NetCluster
from tests.support.clusters.network import why_impossible
from tests.support.clusters.scene import under_load

SPLIT_SECONDS = 3.0
GRACE_SECONDS = Policy().grace_seconds


def test_d9_a_short_split_neither_partitions_mnesia_nor_restarts_a_broker():
    if reason := why_impossible():
        pytest.skip(reason)
    with closing(NetCluster(series="4.1")) as cluster:
        cluster.form()
        brokers = cluster.broker_pids()

        with under_load(cluster):
            cluster.isolate(1, redis=False)
            cluster.isolate(2, redis=False)
            time.sleep(SPLIT_SECONDS)  # the fault itself
            cluster.network.heal()
            time.sleep(2 * GRACE_SECONDS)  # for a restart that must not come

        assert cluster.is_united()
        assert cluster.broker_pids() == brokers
        assert not any(cluster.logged(number, "minority/secondary status") for number in cluster.numbers)
