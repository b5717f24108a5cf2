"""docs/standby.md between two demos, under counted traffic."""

import os
import signal
import subprocess
import sys
import time
from contextlib import ExitStack, closing, suppress
from functools import partial
from http.client import HTTPConnection

import pytest

from rmqcluster.base.retry import Retry
from rmqcluster.deploy.demo import acts, backups, proc, tasks
from rmqcluster.deploy.demo.state import HOST
from rmqcluster.tasks.client import Tasks
from rmqcluster.tasks.errors import DatabaseUnavailable
from tests.support.clusters.typed_demo import TypedDemo, typed_demo
from tests.support.common import PATIENCE_SECONDS, wait_until
from tests.support.two_sites import BACKLOG, Shop, count

pytestmark = [pytest.mark.broker, pytest.mark.slow, pytest.mark.timeout(1500)]
SIZE = int(os.environ.get("NODES", "1"))


def url(demo):
    password = demo.state.secret_file("application").read_text().strip()
    return f"amqp://app1:{password}@{HOST}:{demo.state.node(1).amqp_port}/app1"


def await_status(demo, beginning, *words):
    def fits(text):
        return text.startswith(beginning) and all(word in text for word in words)

    argv = [sys.executable, "-m", "rmqcluster", "--demo", "status"]
    status = partial(subprocess.run, argv, env=demo.environment, capture_output=True, text=True, check=False)
    text = Retry(2 * PATIENCE_SECONDS, 3).until(lambda: status().stdout, fits)
    assert fits(text), text


def serves(demo):
    with closing(HTTPConnection(HOST, demo.state.node(1).http_port, timeout=5)) as connection:
        connection.request("GET", "/serving")
        return connection.getresponse().status == 200


def cut_power(demo):
    for process in proc.marked(demo.state.marker()):
        with suppress(ProcessLookupError, ChildProcessError):
            os.kill(process.pid, signal.SIGKILL)
            os.waitpid(process.pid, 0)  # PostgreSQL takes a zombie for a running server.


def hand_over(serving, standby):
    with standby.running("--demo", "promote", "--wait", "--yes") as (command, output):
        wait_until(lambda: "now type" in output() or command.poll() is not None, PATIENCE_SECONDS, "it waits")
        assert "done: this site is the standby" in serving.run("--demo", "hand-over", "--yes")
        assert command.wait(PATIENCE_SECONDS) == 0


class Sites:
    def __init__(self, first, second):
        self.first, self.second = first, second
        self.shop = Shop(url(first), backlog=3000, submit=self.submit)

    def submit(self, number):
        for demo in (self.first, self.second):
            with suppress(DatabaseUnavailable), Tasks(tasks.url(demo.state), by="shop") as client:
                return client.submit("hello", b"%d" % number, key=str(number))
        return None

    def finished_tasks(self, demo):
        query = "select key from task where state = 'succeeded' and submitted_by = 'shop'"
        with Tasks(tasks.url(demo.state), by="shop") as client:
            return {int(row["key"]) for row in client.rows(query)}


@pytest.fixture(scope="module")
def sites():
    with ExitStack() as stack:
        first = stack.enter_context(typed_demo(SIZE, with_tasks=True))
        vault = first.top / "vault"
        vault.mkdir()
        first.environment |= {"BACKUP": "1", "BACKUP_TO": str(vault), "BACKUP_EVERY_SECONDS": "20"}
        first.run("--demo", "up", "--yes")
        (first.top / "second").mkdir()
        second = TypedDemo(first.top / "second")
        del second.environment["BACKUP"]
        stack.callback(lambda: acts.is_there(second.directory) and acts.down(second.directory, print))
        stack.callback(lambda: [print(log.read_text()) for log in first.top.glob("**/backup.log")])
        made = Sites(first, second)
        wait_until(lambda: first.json("--demo", "backup", "list")["points"], PATIENCE_SECONDS, "a point")
        second.run("--demo", "standby", "--from", str(vault), "--key", str(first.directory / "backup.key"), "--yes")
        made.shop.urls.append(url(second))
        yield made


def test_a_standby_follows_takes_over_gets_the_rest_and_hands_back(sites):
    first, second, shop = sites.first, sites.second, sites.shop
    with shop.channel() as channel:
        channel.queue_declare("changed", durable=True, arguments={"x-max-length": 5})
    with shop.traffic():
        await_status(second, "STANDBY", "s behind")
        await_status(first, "HEALTHY", "the standby is")
        assert "WARN" not in second.run("--demo", "status")
        assert (shop.is_admitted(url(second)), serves(first), serves(second)) == (False, True, False)
        assert "STILL RUNS" in second.run("--demo", "promote", "--yes", code=1)
        with shop.channel() as channel:
            channel.queue_delete("changed")
            channel.queue_declare("changed", durable=True, arguments={"x-max-length": 7})
        time.sleep(12)

        # The first site confirms what no point has, and loses power.
        backups.stop(first.state)
        proc.end([each for name in tasks.WORKERS for each in tasks.processes(first.state, name)], term_seconds=0)
        stopped_at, shop.is_packing = time.monotonic(), False
        with shop.channel() as channel:
            channel.queue_declare("late", durable=True)
            channel.basic_publish("", "late", b"1")
        shop.await_progress()
        shop.await_progress()
        cut_power(first)
        lost_at, shop.is_packing = time.monotonic(), True
        second.run("--demo", "promote", "--yes")
        shop.await_progress()
        print(f"applications waited for {shop.longest_pause(lost_at):.0f} s")
        with shop.channel() as channel:
            channel.queue_declare("changed", durable=True, arguments={"x-max-length": 7})
        wait_until(lambda: not shop.undelivered(stopped_at - 15), PATIENCE_SECONDS, "the point's orders are delivered")
        assert shop.undelivered(lost_at)

        with first.running("--demo", "up", "--yes") as (command, _):
            while command.poll() is None:
                assert not shop.is_admitted(url(first))
                time.sleep(0.2)
        await_status(first, "REPLACED", "standby")
        assert "the serving site has got" in first.run("--demo", "standby", "--yes")
        shop.await_all()
        assert shop.read("late") == [1]

        for serving, standby in [(second, first), (first, second)]:
            await_status(serving, "", "the standby is")
            began_at = time.monotonic()
            hand_over(serving, standby)
            shop.await_progress()
            print(f"applications waited for {shop.longest_pause(began_at):.0f} s")
            assert (shop.is_admitted(url(serving)), serves(serving), serves(standby)) == (False, False, True)
        shop.await_all()
    wait_until(lambda: shop.submitted_at.keys() <= sites.finished_tasks(second), 2 * PATIENCE_SECONDS, "all tasks ran")
    with shop.channel() as channel:
        assert count(channel, BACKLOG) == shop.backlog
    shop.assert_nothing_is_missing()
    await_status(first, "STANDBY")
    await_status(second, "HEALTHY")
