"""docs/standby.md on two sites of three hosts with a real systemd and sshd, while commands and the destination die."""

import os
import re
import shutil
import signal
import time

import pytest

from rmqcluster.base.retry import Retry
from tests.support.clusters.network import OUTSIDE
from tests.support.common import PATIENCE_SECONDS
from tests.support.storage_servers import s3_server
from tests.support.systemd.testbed import systemd_hosts
from tests.support.systemd.workstation import Workstation, install
from tests.support.two_sites import Shop

pytestmark = [pytest.mark.broker, pytest.mark.slow, pytest.mark.timeout(2400)]
FIRST, SECOND = ("mq1", "mq2", "mq3"), ("far1", "far2", "far3")


def urls(site):
    password = site.project.variables["MQ_APP1_PASS"]
    return [f"amqps://app1:{password}@{address}:5671/app1" for address in site.project.hosts]


def await_status(site, pattern):
    def status():
        with site.start("status") as command:
            return command.stdout.read()

    text = Retry(3 * PATIENCE_SECONDS, 3).until(status, re.compile(pattern, re.DOTALL).match)
    print(text, flush=True)
    assert re.match(pattern, text, re.DOTALL)


def read_until(command, words):
    for line in command.stdout:
        print(line, end="")
        if words in line:
            return
    raise AssertionError(f"it has ended without saying: {words}")


def kill_at(site, words, *typed):
    with site.start(*typed) as command:
        read_until(command, words)
        os.killpg(command.pid, signal.SIGKILL)


def admitting(shop, *sites):
    return [site for site in sites if any(map(shop.is_admitted, urls(site)))]


def test_at_most_one_site_serves_and_no_message_is_lost(tmp_path):
    with (
        systemd_hosts([*FIRST, *SECOND]) as testbed,
        s3_server(tmp_path / "vault", testbed.network.address(OUTSIDE)) as storage,
    ):
        near, far = (",".join(testbed.hosts[name].address for name in names) for names in (FIRST, SECOND))
        first = Workstation(testbed, install(tmp_path), tmp_path / "first")
        first.type("init", "--hosts", near)
        first.set(**storage.settings)
        first.type("up")
        key = shutil.move(first.directory / "backup.key", tmp_path)
        shop = Shop(urls(first)[0], first.directory / "tls/ca.pem", backlog=500)
        await_status(first, "HEALTHY.*last restore point")
        login = dict(storage.settings)
        address = login.pop("BACKUP_TO")
        second = Workstation(testbed, first.installed, tmp_path / "second", login)
        second.type("standby", "--from", address, "--key", key, "--hosts", far, "--yes")
        shop.urls = [*urls(first), *urls(second)]

        with shop.traffic():
            await_status(first, r"HEALTHY.*the standby is \d+s behind")
            assert admitting(shop, first, second) == [first]
            shop.is_packing = False
            shop.await_progress()
            for name in FIRST:
                testbed.hosts[name].power_off()
            shop.is_packing = True
            kill_at(second, "restoring ", "promote", "--yes")
            assert admitting(shop, second) == []
            Retry(2 * PATIENCE_SECONDS, 5, (AssertionError,)).call(lambda: second.type("promote", "--yes"))
            shop.await_progress()

            for name in FIRST:
                testbed.hosts[name].power_on()
            await_status(first, "REPLACED")
            assert admitting(shop, first, second) == [second]
            assert "the serving site has got" in first.type("standby", "--yes")
            shop.await_all()

            await_status(second, r".*the standby is \d+s behind")
            began_at = time.monotonic()
            with first.start("promote", "--wait", "--yes") as promotion:
                read_until(promotion, "This site waits")
                kill_at(second, "applications are kept out", "hand-over", "--yes")
                storage.stop()
                assert len(admitting(shop, first, second)) < 2
                storage.start()
                print(promotion.stdout.read())
            first.type("promote", "--yes")
            assert "done: this site is the standby" in second.type("hand-over", "--yes")
            shop.await_progress()
            print(f"applications waited for {shop.longest_pause(began_at):.0f} s")
            assert admitting(shop, first, second) == [first]
            shop.await_all()
        shop.assert_nothing_is_missing()
