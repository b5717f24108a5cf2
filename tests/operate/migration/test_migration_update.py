"""A migration that an earlier release began goes on across an update and cookie rotations, and can be finished."""

import pytest

from rmqcluster.operate.transfer.mover import Mover
from tests.support import migration_rig as rig
from tests.support import stock
from tests.support.clusters.demo_site import DemoSite
from tests.support.common import rabbitmq_of, wait_until
from tests.support.conversion_rig import SECONDS
from tests.support.migration_rig import BULK, PASSWORD, USER, VHOST
from tests.support.released_demo import demo_of
from tests.support.releases import PREVIOUS, RELEASE_0_18, checked_out, install_this_code

pytestmark = [pytest.mark.release, pytest.mark.broker, pytest.mark.timeout(1500)]
WITHOUT_SIGNATURES = "a4d8dd7a"


@pytest.fixture
def earlier_demo(release):
    """The demo, and the directory with the rmqcluster that runs it."""
    with checked_out(release) as installed, demo_of(installed, 1, options=()) as demo:
        demo.cwd = demo.top
        demo.environment["RMQCLUSTER_SOURCE_PASSWORD"] = stock.PASSWORD
        yield demo, installed


@pytest.mark.parametrize("release", [WITHOUT_SIGNATURES, RELEASE_0_18, PREVIOUS])
def test_forwarding_goes_on_and_the_password_goes_only_to_a_named_source(earlier_demo, release):
    demo, installed = earlier_demo
    site = DemoSite(demo)

    def forwards_more():
        rig.fill(old, BULK, 5)
        with Mover(old) as mover:
            wait_until(lambda: not mover.count(BULK), SECONDS, "forwarding")

    with stock.stock_brokers(rabbitmq_of("4.2")) as source:
        old = source.servers(VHOST, USER, PASSWORD)
        rig.furnish(source)
        site.migrate("--from", source.url, "--vhost", VHOST, "--yes")
        forwards_more()

        install_this_code(installed)
        if release != PREVIOUS:
            demo.run("--demo", "down", "--yes")
        demo.run("--demo", "up", "--yes")
        forwards_more()
        demo.run("--demo", "rotate", "cookie", "--yes")
        forwards_more()

        if release == WITHOUT_SIGNATURES:
            assert "No password was sent" in site.migrate("--finish", code=1)
            site.migrate("--from", source.url, "--vhost", VHOST, "--yes")
        site.migrate("--finish")

        rig.assert_nothing_is_left(source.api)
    assert rig.take(rig.as_user(site.addresses()), BULK) == (list(range(5)), 10)
