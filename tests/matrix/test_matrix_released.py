"""Row K17: a demo of an earlier release is updated as its user would, and what they had keeps working."""

from contextlib import contextmanager

import pytest

from rmqcluster import __version__
from rmqcluster.base.process.procfs import read_file
from rmqcluster.deploy.demo import clients, tasks
from rmqcluster.deploy.demo.state import APP_ROLE
from tests.matrix.released_rig import (
    GIVE_UP,
    demo_of,
    run_celery,
    run_instances,
    run_publishers_and_consumers,
    secret,
    settings,
)
from tests.support.clusters.cluster import drain, get_message
from tests.support.clusters.demo_checks import logs_with_bugs, processes_of_rmqcluster, releases_of_members
from tests.support.common import PATIENCE_SECONDS, wait_until
from tests.support.drivers.traffic import counted
from tests.support.released_shop import WITH_FUNCTIONS, MadeByHand, Manual, Shop, running
from tests.support.releases import ROOT, checked_out, install_this_code, python

pytestmark = pytest.mark.timeout(1800)
FAIL_EVERY_TASK = """
import os, pika
def work(body):
    print(body.decode())
    raise ValueError(body)
channel = pika.BlockingConnection(pika.URLParameters(os.environ["AMQP_URL"])).channel()
channel.basic_consume("tasks.normal", on_task)
channel.start_consuming()
"""


def test_k17_a_demo_with_tasks_is_updated_and_its_backup_and_programs_still_work() -> None:
    with checked_out(WITH_FUNCTIONS) as release, checked_out(WITH_FUNCTIONS) as installed, demo_of(installed) as demo:
        manual, backup = Manual(release), str(demo.top / "fog.zip")
        shop = Shop(release, manual, demo.top / "shop")
        demo.cwd = shop.place
        demo.run("demo", "app", *shop.modules, "--secrets", "secrets")
        by_hand = MadeByHand(lambda: clients.servers(demo.state), demo.management)
        by_hand.move_in()
        shop.open(tasks.url_as(demo.state, tasks.APP_USER, secret(demo, APP_ROLE)), tasks.url(demo.state))
        python(release, settings(demo), "-c", Manual(release).program("# An application, with pika") + GIVE_UP)
        demo.run("--demo", "backup", backup)
        before = processes_of_rmqcluster(demo.state)
        assert releases_of_members(demo.state) == ["0.5.0"] * 3

        with counted(demo.servers()), shop.taking_orders():
            install_this_code(installed)
            demo.run("demo", "up")
        assert releases_of_members(demo.state) == [__version__] * 3
        assert [process for process in before if process.is_alive()] == []
        for process in processes_of_rmqcluster(demo.state):
            assert str(installed).encode() in read_file(process.pid, "environ")
        assert "already running" in demo.run("demo", "up")
        by_hand.assert_intact()
        shop.assert_intact(ROOT)

        by_hand.remove()
        demo.run("--demo", "restore", backup, "--yes")
        by_hand.assert_restored()
        shop.assert_restored(ROOT)

        with counting_messages(demo, manual):
            shop.run_the_manuals_programs(ROOT)
            run_publishers_and_consumers(demo, manual)
            run_instances(demo, manual)
            run_celery(demo, manual)
            demo.run("demo", "up", "--no-tasks")
            run_own_workers(demo, manual)
        assert manual.unused == set()
        assert logs_with_bugs(demo.directory) == []


@pytest.mark.parametrize(("commit", "version"), [("a4d8dd7a", "0.9.1"), ("5bd46867", "0.14.0")])
def test_k17_a_demo_of_a_later_release_is_updated_under_load(commit: str, version: str) -> None:
    with checked_out(commit) as installed, demo_of(installed) as demo:
        assert releases_of_members(demo.state) == [version] * 3

        with counted(demo.servers()):
            install_this_code(installed)
            demo.run("--demo", "up")

        assert releases_of_members(demo.state) == [__version__] * 3
        assert "HEALTHY" in demo.run("--demo", "status")
        assert logs_with_bugs(demo.directory) == []


@contextmanager
def counting_messages(demo, manual):
    """The two programs of the README, which take two minutes."""
    with (
        running(demo.top, settings(demo), "-c", manual.program("# Publishes for about")) as (publisher, _),
        running(demo.top, settings(demo), "-c", manual.program("# Counts what")) as (consumer, lines),
    ):
        yield
        assert (publisher.wait(PATIENCE_SECONDS), consumer.wait(PATIENCE_SECONDS)) == (0, 0)
        assert lines()[-1] == "0 lost"


def run_own_workers(demo, manual):
    """They use the queues of rmqcluster's tasks."""
    worker = settings(demo, "worker1", "worker")
    with demo.connection(1) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        for queue in ("tasks.normal", "results.success", "dlq"):
            drain(channel, queue)
        for library in ("pika", "aio-pika"):
            channel.basic_publish("tasks.direct", "normal", b"job", mandatory=True)
            python(ROOT, worker, "-c", manual.program(f"# A worker, with {library}"))
            assert wait_until(lambda: drain(channel, "results.success"), 30, "the result arrives") == [b"JOB"]
        channel.basic_publish("tasks.direct", "normal", b"poison", mandatory=True)
        with running(demo.top, worker, "-c", manual.program("def on_task(") + FAIL_EVERY_TASK) as (_, lines):
            assert wait_until(lambda: get_message(channel, "dlq"), PATIENCE_SECONDS, "it is in dlq")[2] == b"poison"
            assert lines() == ["poison"] * 4
