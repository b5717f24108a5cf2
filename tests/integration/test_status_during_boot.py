"""`up` and `wait` read the status while the first broker boots."""

import os
import time
from unittest.mock import patch

import pytest

from rmqcluster.access.session import Session
from rmqcluster.operate.status_sources import read_status
from tests.support.common import PATIENCE_SECONDS


@pytest.mark.slow
def test_reading_the_status_makes_a_booting_founder_log_no_error(make_cluster):
    cluster = make_cluster(1)
    cluster.redis_start()
    cluster.start()
    deadline = time.monotonic() + PATIENCE_SECONDS

    with patch.dict(os.environ, cluster.environment(1)):
        session = Session()
        while not read_status(session).proven:  # no pause: the management port opens only a moment before the boot ends
            assert time.monotonic() < deadline, "the founder did not become a member"

    assert cluster.logged(1, "Server startup complete")
    assert [line for line in cluster.log(1, 10_000) if "[error]" in line] == []
