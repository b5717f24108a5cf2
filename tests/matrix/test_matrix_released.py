"""Row K17: a demo of an earlier release is updated as its user would, and what they had keeps working."""

import re
from contextlib import ExitStack, contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from rmqcluster import __version__
from rmqcluster.base.process.procfs import read_file
from rmqcluster.deploy.demo import acts, clients, tasks, tcp_ports
from rmqcluster.deploy.demo.state import APP_ROLE, HOST
from tests.support.clusters.cluster import await_ready, drain, get_message
from tests.support.clusters.demo_checks import logs_with_bugs, print_logs, processes_of_rmqcluster, releases_of_members
from tests.support.clusters.typed_demo import TypedDemo
from tests.support.common import PATIENCE_SECONDS, wait_until
from tests.support.drivers.traffic import counted
from tests.support.released_shop import WITH_FUNCTIONS, MadeByHand, Manual, Shop, running
from tests.support.releases import ROOT, checked_out, install_this_code, python

pytestmark = pytest.mark.timeout(1800)
WITHIN_PORTS = """
from rmqcluster.__main__ import main
from rmqcluster.demo import tcp_ports
tcp_ports.FIRST_PORT, tcp_ports.LAST_PORT = {}, {}
raise SystemExit(main())
"""
GIVE_UP = """
from rmqcluster.client import Consumer
with Consumer("app1.orders") as consumer:
    consumer.get(timeout=60).dead_letter("out of stock")
"""
# These two call what a program only defines.
POST_AN_ORDER = """
import io
application({"wsgi.input": io.BytesIO(b"a lamp"), "CONTENT_LENGTH": "6"}, lambda status, headers: print(status))
"""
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


@pytest.mark.parametrize(("commit", "version"), [("a4d8dd7a", "0.9.1")])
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
def demo_of(installed, size=3):
    """Made by the `demo up --tasks` of the rmqcluster in that directory, which also runs every later command."""
    with TemporaryDirectory(prefix="rmqcluster-test-") as name:
        demo = TypedDemo(Path(name))
        demo.top.chmod(0o755)
        demo.environment["PYTHONPATH"] = str(installed)
        command = WITHIN_PORTS.format(tcp_ports.FIRST_PORT, tcp_ports.LAST_PORT)
        try:
            print(python(installed, demo.environment, "-c", command, "demo", "up", "--tasks", f"--nodes={size}"))
            yield demo
        except BaseException:
            print_logs(demo.directory)
            raise
        finally:
            if acts.is_there(demo.directory):
                acts.down(demo.directory, print)


def secret(demo, name):
    return demo.state.secret_file(name).read_text().strip()


def settings(demo, user="app1", secret_name="application"):
    """The environment of a program that imports this code."""
    password, addresses = secret(demo, secret_name), [f"{HOST}:{member.amqp_port}" for member in demo.state.nodes]
    return {
        "PYTHONPATH": str(ROOT),
        "RMQCLUSTER_SERVERS": ",".join(f"amqp://{address}" for address in addresses),
        "RMQCLUSTER_USER": user,
        "RMQCLUSTER_PASSWORD": password,
        "AMQP_URL": f"amqp://{user}:{password}@{addresses[0]}/%2Ffog",
        "CELERY_BROKER_URL": ";".join(f"amqp://{user}:{password}@{address}/app1" for address in addresses),
    }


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


def run_publishers_and_consumers(demo, manual):
    """They begin with the message that the release has given up."""

    def run(beginning, more="", **changed):
        return python(ROOT, settings(demo) | changed, "-c", manual.program(beginning) + more)

    def await_orders(count):
        with demo.connection(1) as connection:
            await_ready(connection.channel(), "app1.orders", count)

    assert run("# Lists the dead letters").endswith(" out of stock b'a book'\n1 requeued, 0 left\n")
    assert run("# Keeps consuming") == "a book\n"
    run("# Keeps publishing")
    assert run("# In asyncio") == "order 0\n"
    await_orders(999 + 100)
    one_broker = settings(demo)["RMQCLUSTER_SERVERS"].partition(",")[0]
    assert run("# Jobs on any of the servers", RMQCLUSTER_SERVERS=one_broker) == "order 1\n"
    assert run("# A web process", POST_AN_ORDER) == "202 Accepted\n"
    run("# An application, with pika")
    await_orders(999 + 100 + 2)
    assert run("# An application, with aio-pika") == "hello\n"
    run("# Publishes orders")
    with running(demo.top, settings(demo), "-c", manual.program("# Works on them"), "a") as (_, lines):
        orders = {str(number) for number in range(100)}
        wait_until(lambda: {line.rpartition(" ")[2] for line in lines()} >= orders, PATIENCE_SECONDS, "all are done")


def run_instances(demo, manual):
    """Those that know each other through the bus."""
    (demo.top / "flags.txt").write_text("old")
    with ExitStack() as ends:
        flags = manual.program("# Feature flags")
        (first, _), (second, lines) = (
            ends.enter_context(running(demo.top, settings(demo), "-c", flags, name)) for name in "ab"
        )

        def second_shows(text):
            print(file=second.stdin, flush=True)
            return text in lines()

        wait_until(lambda: second_shows("old") and "a is there" in lines(), PATIENCE_SECONDS, "it has a copy")
        print("new", file=first.stdin, flush=True)
        wait_until(lambda: second_shows("new"), 30, "it hears of the change, before its reload of each minute")
    with running(demo.top, settings(demo), "-c", manual.program("# A rate that all"), "c") as (_, lines):
        wait_until(lambda: len(lines()) > 20, PATIENCE_SECONDS, "it makes calls")
        assert float(lines()[20]) - float(lines()[0]) > 1.5


def run_celery(demo, manual):
    place, program = demo.top / "celery", manual.program("# An application, with Celery")
    place.mkdir()
    (place / "shop.py").write_text(program)
    [arguments] = re.findall(r"^# celery (.*)$", program, re.MULTILINE)
    worker = "-m", "celery", *arguments.split(), "--concurrency=1", "--loglevel=INFO"
    with running(place, settings(demo), *worker) as (_, lines):
        wait_until(lambda: " ready." in "".join(lines()), PATIENCE_SECONDS, "the worker has declared its queues")
        python(place, settings(demo), "-c", "import shop; shop.upper.apply_async(['soon'], countdown=2)")
        wait_until(lambda: "'SOON'" in "".join(lines()), PATIENCE_SECONDS, "the task is done")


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
