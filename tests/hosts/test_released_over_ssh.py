"""A cluster that the previous release deployed over ssh is updated by this one."""

import pytest

from rmqcluster import __version__
from tests.support.releases import PREVIOUS, PREVIOUS_VERSION, unpack
from tests.support.systemd.testbed import systemd_hosts
from tests.support.systemd.workstation import Workstation, install

pytestmark = [pytest.mark.release, pytest.mark.broker, pytest.mark.timeout(1800)]
NAMES = ("mq1", "mq2", "mq3")


def releases_of(shop):
    return {output.split()[-1] for output in shop.on_members("rmqcluster --version").values()}


def test_the_update_loses_no_message_and_changes_nothing_for_clients(tmp_path):
    with systemd_hosts(NAMES) as testbed:
        before = Workstation(testbed, unpack(PREVIOUS, tmp_path / "release"), tmp_path / "shop")
        before.type("init", "--hosts", ",".join(NAMES), "--no-production")  # the counted traffic has no TLS
        before.type("up")
        assert releases_of(before) == {PREVIOUS_VERSION}
        shop = Workstation(testbed, install(tmp_path), before.directory)

        plan = shop.type("up", "--plan")
        with shop.counted_traffic():
            shop.type("up")

        assert releases_of(shop) == {__version__}
        assert f"rmqcluster: {PREVIOUS_VERSION}" in plan
        assert "up to date" in shop.type("up")
        assert "HEALTHY" in shop.type("status")
