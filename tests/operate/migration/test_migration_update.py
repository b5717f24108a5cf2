"""A migration that an earlier release began goes on across an update and cookie rotations, and can be finished."""

from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from rmqcluster.deploy.demo import acts, tcp_ports
from rmqcluster.operate.transfer.mover import Mover
from tests.support import migration_rig as rig
from tests.support import stock
from tests.support.clusters.demo_site import DemoSite
from tests.support.clusters.typed_demo import TypedDemo
from tests.support.common import rabbitmq_of, wait_until
from tests.support.conversion_rig import SECONDS
from tests.support.migration_rig import BULK, PASSWORD, USER, VHOST
from tests.support.releases import PREVIOUS, checked_out, install_this_code, python

pytestmark = [pytest.mark.release, pytest.mark.broker, pytest.mark.timeout(1500)]
WITHOUT_SIGNATURES = "a4d8dd7a"
DEMO_UP = (
    "import sys; from rmqcluster.demo import tcp_ports; from rmqcluster.cli.main import run;"
    "tcp_ports.FIRST_PORT, tcp_ports.LAST_PORT = {}, {}; sys.exit(run(['demo', 'up', '--nodes', '1']))"
)


@pytest.fixture
def earlier_demo(release):
    """The demo, and the directory with the rmqcluster that runs it."""
    with checked_out(release) as installed, TemporaryDirectory(prefix="rmqcluster-test-") as name:
        demo = TypedDemo(Path(name))
        demo.top.chmod(0o755)
        demo.cwd = name
        demo.environment |= {"PYTHONPATH": str(installed), "RMQCLUSTER_SOURCE_PASSWORD": stock.PASSWORD}
        try:
            python(installed, demo.environment, "-c", DEMO_UP.format(tcp_ports.FIRST_PORT, tcp_ports.LAST_PORT))
            yield demo, installed
        finally:
            demo.print_logs()
            if acts.is_there(demo.directory):
                acts.down(demo.directory, print)


@pytest.mark.parametrize("release", [WITHOUT_SIGNATURES, PREVIOUS])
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
