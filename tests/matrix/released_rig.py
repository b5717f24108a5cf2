"""The applications that run against the demo of an earlier release."""

import re
from contextlib import ExitStack

from rmqcluster.deploy.demo.state import HOST
from tests.support.clusters.cluster import await_ready
from tests.support.common import PATIENCE_SECONDS, wait_until
from tests.support.released_shop import running
from tests.support.releases import ROOT, python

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


def run_shortest_application(demo, manual):
    """It uses the application's own virtual host."""
    environment = settings(demo)
    environment["AMQP_URL"] = environment["AMQP_URL"].replace("%2Ffog", "app1")
    assert python(ROOT, environment, "-c", manual.program("# The shortest application")) == "Hello\n"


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
