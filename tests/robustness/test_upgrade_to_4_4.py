"""RabbitMQ 4.4 changes a quorum queue's state and the keys of global parameters. An upgrade to it, under traffic."""

import itertools
import os
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from threading import Event

import pika
import pytest
from pika.exceptions import AMQPError, ChannelClosedByBroker

from rmqcluster.broker.version import find_scripts
from tests.robustness.life import APPLICATION, PUBLISH_SECONDS, Stage, life_at
from tests.support import lived_in
from tests.support.common import PATIENCE_SECONDS, wait_until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(1800)]
PRIORITIES = {"x-max-priority": 5}
POINT_SECONDS = 10
SAVED = lived_in.WAITING["backlog"] + lived_in.WAITING["events"]


@contextmanager
def declaring(life):
    """A client declares classic queues without a type, through each member in turn. Yields its answers by code."""
    login = pika.PlainCredentials(APPLICATION, life.driver.demo.secret_file("application").read_text().strip())
    members = [pika.ConnectionParameters(*address, APPLICATION, login) for address in life.addresses()]
    answers, stop = Counter(), Event()
    with pika.BlockingConnection(members[0]) as connection:
        connection.channel().queue_declare("app1.plain", durable=True, arguments=lived_in.CLASSIC)

    def declare():
        for number, member in enumerate(itertools.cycle(members)):
            if stop.wait(PUBLISH_SECONDS):
                return
            queues = {"app1.plain": None, "app1.urgent": PRIORITIES, f"app1.new.{number}": PRIORITIES}
            with suppress(AMQPError, OSError), pika.BlockingConnection(member) as connection:
                for name, arguments in queues.items():
                    answers[answer(connection, name, arguments)] += 1

    with ThreadPoolExecutor(1) as pool:
        client = pool.submit(declare)
        try:
            yield answers
        finally:
            stop.set()
    client.result()


def answer(connection, name, arguments):
    """Returns 200, or the code of the refusal. That is 404 while a classic queue's member is away."""
    try:
        with connection.channel() as channel:
            channel.queue_declare(name, durable=True, arguments=arguments)
            if name.startswith("app1.new."):
                channel.queue_delete(name)
    except ChannelClosedByBroker as error:
        return error.reply_code
    return 200


def await_new_point(life):
    """Returns a point that is made from now on, and lacks nothing but the messages of classic queues."""
    earlier = life.json("backup", "list")["points"]

    def newest():
        points = life.json("backup", "list")["points"]
        is_new = points and points[-1]["number"] > 1 + max((point["number"] for point in earlier), default=0)
        return is_new and points[-1]["messages"] >= SAVED and points[-1]

    point = wait_until(newest, PATIENCE_SECONDS, "a new point has the messages")
    print(point)
    return point


def assert_works(life, answers):
    before = answers[200]
    wait_until(lambda: answers[200] > before + 9, PATIENCE_SECONDS, "each member accepts the declarations")
    assert life.json("wait")["verdict"] == "healthy"
    plan = life.json("convert", "--all", "--vhost", lived_in.VHOST, "--plan")
    assert [(row["queue"], row["kind"]) for row in plan["stays_classic"]] == [("mail", "marked")]
    names = Counter(row["name"] for row in life.home.api("GET", "global-parameters"))
    assert max(names.values()) == 1, names
    await_new_point(life)


@pytest.mark.proves("S6", "S8")
def test_it_loses_nothing_refuses_nobody_and_its_earlier_points_restore(monkeypatch):
    if find_scripts(os.environ).series != "4.4":
        pytest.skip("needs RabbitMQ 4.4: name it in RMQCLUSTER_RABBITMQ_DIR")
    monkeypatch.setenv("BACKUP_EVERY_SECONDS", str(POINT_SECONDS))
    with life_at(Stage("4.3")) as life:
        life.home.api("PUT", "global-parameters/rmqcluster_classic", {"value": {lived_in.VHOST: ["mail"]}})
        point = await_new_point(life)

        with declaring(life) as answers, life.rolling():
            life.run("up", "--rabbitmq", "4.4", "--yes")
            assert life.stage.series == "4.4"
            assert_works(life, answers)
            assert "rabbitmq_4.4.0" in life.run("finalize", "--yes")
            assert_works(life, answers)

        print(answers)
        assert answers[406] == 0
        assert life.json("finalize", "--plan")["pending"] == []
        for name in ("backlog", "events"):
            life.home.api("DELETE", f"queues/{lived_in.VHOST}/{name}")
        life.run(
            "restore", "--at", point["at"], "--vhost", lived_in.VHOST, "--queue=backlog", "--queue=events", "--yes"
        )
        life.home.assert_intact()
