"""A hiccup and a rush, with default settings and through the proxy: they cost the clients only the wait."""

import time
from contextlib import contextmanager

import pytest

from rmqcluster.deploy.demo import proxy as demo_proxy
from rmqcluster.deploy.demo.state import HOST
from tests.support import crowd, everyday_clients
from tests.support.common import PATIENCE_SECONDS, wait_until
from tests.support.everyday_clients import BESIDE, STRUCK, Harm
from tests.support.proxy_rig import proxy_of

pytestmark = [pytest.mark.ci, pytest.mark.skipif(not demo_proxy.is_installed(), reason="HAProxy is not installed")]
MEMBERS = {STRUCK: 1, BESIDE: 2}
STALL_SECONDS = 8
CROWD = 600


@contextmanager
def harmless(cluster):
    """Yield the proxy and its URLs. The block must harm no client, and restart no broker."""
    cluster.heal()
    brokers = cluster.broker_pids()
    with proxy_of(cluster) as proxy:
        urls = [f"amqp://app1:{cluster.secret('application')}@{HOST}:{proxy.ports['amqp']}/app1"]
        with everyday_clients.running(dict.fromkeys(MEMBERS, urls), lambda side: proxy.only(MEMBERS[side])) as clients:
            yield proxy, urls
            assert clients.harm(PATIENCE_SECONDS) == Harm()
    assert cluster.broker_pids() == brokers
    assert cluster.history("disconnect") == []
    cluster.heal()


@pytest.mark.proves("N1")
def test_a_member_stalls(formed):
    with harmless(formed):
        formed.pause(MEMBERS[STRUCK])
        try:
            time.sleep(STALL_SECONDS)  # the fault itself
        finally:
            formed.resume(MEMBERS[STRUCK])


@pytest.mark.proves("N3")
def test_a_crowd_connects_at_once(formed):
    def exclusive_queues():
        status, queues = formed.api(1, "/api/queues/app1?disable_stats=true")
        assert status == 200
        return {queue["name"] for queue in queues if queue["exclusive"]}

    with harmless(formed) as (_, urls):
        before = exclusive_queues()
        with crowd.rushing(urls, CROWD) as clients:
            assert clients.is_served(CROWD, PATIENCE_SECONDS)
            assert clients.counts["disconnections"] == 0
        wait_until(lambda: exclusive_queues() <= before, PATIENCE_SECONDS, "the crowd's queues are gone")
