"""docs/standby.md between two Swarms and MinIO, under counted traffic. Each Swarm has one host."""

import re
import shutil
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from itertools import cycle, islice

import pytest

from rmqcluster.base.retry import Retry
from rmqcluster.deploy.swarm.project import environment
from tests.support.common import PATIENCE_SECONDS, wait_until
from tests.support.storage_servers import s3_server
from tests.support.swarm.images import BUILDER, PROJECT
from tests.support.swarm.swarms import Swarm
from tests.support.two_sites import Shop
from tests.swarm.counted_stack import PROXY_PORT, add_application, deploy_saved
from tests.swarm.typed import Terminal

pytestmark = [pytest.mark.slow, pytest.mark.timeout(3000)]
BACKLOG_MESSAGES = 100_000
LOSS_SECONDS = 15


def quietly(terminal, *words):
    argv = ["env", "--chdir", str(terminal.directory), f"PYTHONPATH={PROJECT}", sys.executable, "-m", "rmqcluster"]
    return terminal.host.run(*argv, *words)


def await_status(terminal, pattern):
    text = Retry(3 * PATIENCE_SECONDS, 3).until(lambda: quietly(terminal, "status").stdout, re.compile(pattern).match)
    print(text, flush=True)
    assert re.match(pattern, text)


def runs_application(terminal):
    return "fog_shop" in terminal.host.docker("service", "ls")


class Sites:
    def __init__(self, stack, images, top):
        swarms = [stack.enter_context(Swarm(1, images)) for _ in range(2)]
        swarms[1].route_to(swarms[0])
        self.storage = stack.enter_context(s3_server(top / "vault", swarms[0].bridge_address))
        self.first, self.second = (
            Terminal(swarm.manager, top / name) for swarm, name in zip(swarms, "ab", strict=True)
        )
        self.first.directory.mkdir()
        self.second.directory.mkdir()
        self.first.type("rmqcluster init --single-host")
        dotenv = self.first.directory / ".env"
        environment.set_values(dotenv, {"PUBLISH": "1", "RMQCLUSTER_SIZE": "1", **self.storage.settings})
        self.first.type("rmqcluster up")
        add_application(self.first)
        key = shutil.move(self.first.directory / "backup.key", top)
        self._password = environment.read(dotenv, {})["MQ_APP1_PASS"]
        self.tasks = []
        self.shop = Shop(self.url(self.first), self.first.directory / "tls/fog/ca.pem", BACKLOG_MESSAGES, self._submit)
        deploy_saved("standby", swarms[1], self.second, BUILDER | images.names | self.storage.settings, key)
        self.shop.urls.append(self.url(self.second))

    def url(self, terminal):
        return f"amqps://app1:{self._password}@{terminal.host.address}:{PROXY_PORT}/app1"

    def _submit(self, number):
        time.sleep(5)
        for terminal in (self.first, self.second):
            try:
                done = quietly(terminal, "task", "submit", "hello", "--payload", f"n{number}")
            except subprocess.TimeoutExpired:
                continue
            if done.returncode == 0:
                self.tasks.append(done.stdout.strip())
                return True
        return False

    def hand_over(self, serving, standby):
        await_status(serving, r"(?s).*the standby is \d+s behind")
        with ThreadPoolExecutor() as pool:
            promotion = pool.submit(standby.type, "rmqcluster promote --wait --yes | tee promote.out")
            said = standby.directory / "promote.out"
            wait_until(lambda: promotion.done() or (said.exists() and "waits" in said.read_text()), 120, "it waits")
            began_at = time.monotonic()
            assert "done: this site is the standby" in serving.type("rmqcluster hand-over --yes")
            assert "done: this site serves" in promotion.result()
        said.unlink()
        self.shop.await_progress()
        print(f"applications waited for {self.shop.longest_pause(began_at):.0f} s in a hand-over", flush=True)
        assert (self.shop.is_admitted(self.url(serving)), runs_application(serving)) == (False, False)
        assert runs_application(standby)


def test_a_standby_takes_over_gets_the_rest_and_hands_over_five_times(images, tmp_path):
    with ExitStack() as stack:
        sites = Sites(stack, images, tmp_path)
        first, second, shop = sites.first, sites.second, sites.shop
        with shop.traffic():
            await_status(second, r"STANDBY  \d+s behind")
            await_status(first, r"(?s)HEALTHY.*the standby is \d+s behind")
            assert (shop.is_admitted(sites.url(second)), runs_application(second)) == (False, False)

            shop.is_packing = False
            shop.await_progress()
            first.host.lose()
            lost_at, shop.is_packing = time.monotonic(), True
            second.type("rmqcluster promote --yes")
            shop.await_progress()
            print(f"applications waited for {shop.longest_pause(lost_at):.0f} s in a takeover", flush=True)
            wait_until(lambda: not shop.undelivered(lost_at - LOSS_SECONDS), PATIENCE_SECONDS, "the point's orders")
            assert runs_application(second)

            first.host.start()
            with ThreadPoolExecutor() as pool:
                replaced = pool.submit(await_status, first, "REPLACED")
                while not replaced.done():
                    assert not shop.is_admitted(sites.url(first))
                    time.sleep(0.5)
                replaced.result()
            assert "the serving site has got" in first.type("rmqcluster standby --yes")
            shop.await_all()

            for serving, standby in islice(cycle([(second, first), (first, second)]), 5):
                sites.hand_over(serving, standby)
            shop.await_all()
        for number, task in enumerate(sites.tasks):
            assert f"Hello, n{number}" in quietly(first, "task", "wait", task).stdout
        shop.assert_nothing_is_missing()
