"""After a restore on a real broker, an application is routed as before, and can declare and unbind."""

import json
import os
from datetime import UTC, datetime
from decimal import Decimal

import pika
import pytest

from rmqcluster.access.session import Session
from rmqcluster.broker.definitions import live
from rmqcluster.broker.http import api_path
from rmqcluster.broker.node import ctl
from rmqcluster.broker.node.remote import Remote
from rmqcluster.cli.main import run
from tests.operate.transfer.transfer_rig import numbered
from tests.support.common import PATIENCE_SECONDS, wait_until

pytestmark = pytest.mark.broker
TYPED = {"void": None, "small": 7, "decimal": Decimal("1.5"), "bytes": b"\0\xff", "nested": {"z": 1, "a": [None]}}
TYPED |= {"time": datetime(2020, 1, 1, tzinfo=UTC)}
BINDINGS = {"exists": {"region": None}, "text": {"region": "undefined"}, "bytes": {"region": b"\xff"}, "all": TYPED}


@pytest.fixture
def command(place, capsys):
    def call(*words):
        capsys.readouterr()
        code = run(words)
        return code, "".join(capsys.readouterr())

    return call


def lose_everything(place):
    place.connection.close()
    place.admin.send("DELETE", api_path("vhosts", place.vhost))
    place.add_vhost(place.vhost)
    place.connection = place.connect()
    place.channel = place.connection.channel()
    place.channel.confirm_delivery()


def bindings(place, exchange):
    return place.admin.rows(api_path("exchanges", place.vhost, exchange, "bindings", "source"))


def declare(place):
    place.channel.exchange_declare("events", "headers", durable=True, arguments=TYPED)
    for queue in BINDINGS:
        place.channel.queue_declare(queue, durable=True, arguments={"x-max-length": 100, **TYPED})


def routed(place):
    for number, region in enumerate(("eu", "undefined", b"\xff")):
        place.channel.basic_publish("events", "", b"%d" % number, pika.BasicProperties(headers={"region": region}))
    return {queue: place.numbers(queue) for queue in BINDINGS}


@pytest.mark.proves("H2")
def test_arguments_keep_their_types(place, command):
    declare(place)
    for queue, arguments in BINDINGS.items():
        place.channel.queue_bind(queue, "events", "", arguments)
    before = routed(place)
    assert before["exists"] == [0, 1, 2]
    assert command("backup", "b.zip", "--only", "definitions")[0] == 0
    assert "no definition has to be restored" in command("restore", "b.zip")[1]
    lose_everything(place)

    code, said = command("restore", "b.zip")

    assert (code, routed(place)) == (0, before), said
    assert "note" not in said
    declare(place)
    for queue, arguments in BINDINGS.items():
        place.channel.queue_unbind(queue, "events", "", arguments)
    assert bindings(place, "events") == []
    place.channel.queue_bind("exists", "events", "", BINDINGS["text"])  # JSON shows it like the one that was saved
    assert command("restore", "b.zip")[0] == 0
    assert routed(place) == before


@pytest.mark.slow
def test_the_plan_of_an_adoption_names_a_queue_that_would_lose_messages(place, command, monkeypatch, tmp_path):
    policy = {"vhost": place.vhost, "name": "short", "pattern": ".*", "definition": {"max-length": 2}}
    (tmp_path / "file.json").write_text(json.dumps({"vhosts": [{"name": place.vhost}], "policies": [policy]}))
    monkeypatch.setenv("RMQCLUSTER_DEFINITIONS", str(tmp_path / "file.json"))
    place.queue("orders", messages=numbered(5))

    def said():
        return command("adopt", "--plan")[1]

    wait_until(lambda: f"refuse {place.vhost} orders: it has 5 messages" in said(), PATIENCE_SECONDS, "the refusal")


@pytest.mark.proves("H1")
def test_a_policy_that_would_drop_waiting_messages_is_refused(place, command):
    place.policy({"max-length": 2})
    assert command("backup", "b.zip", "--only", "definitions")[0] == 0
    place.admin.send("DELETE", api_path("policies", place.vhost, "p"))
    place.queue("orders", {"x-queue-type": "quorum"}, numbered(5))

    code, said = command("restore", "b.zip", "--yes")

    assert (code != 0, place.count("orders")) == (True, 5)
    assert "orders has 5 messages" in said
    place.channel.queue_purge("orders")
    assert command("restore", "b.zip")[0] == 0


@pytest.mark.slow
def test_each_key_of_a_consistent_hash_exchange_keeps_its_queue(place, command):
    def plugins(verb):
        place.cluster.ctl(1, verb, "rabbitmq_consistent_hash_exchange", "rabbitmq_sharding", tool="rabbitmq-plugins")

    def spread():
        for key in range(60):
            place.channel.basic_publish("ring", str(key), b"%d" % key)
        return {queue: place.numbers(queue) for queue in weights}

    plugins("enable")
    weights = {"m": "2", "z": "1", "a": "3", "k": "1", "c": "2"}
    place.channel.exchange_declare("ring", "x-consistent-hash", durable=True)
    place.channel.exchange_declare("shards", "x-modulus-hash", durable=True)
    for queue, weight in weights.items():
        place.queue(queue)
        place.channel.queue_bind(queue, "ring", weight, {"typed": 1} if queue == "a" else None)
    place.channel.queue_bind("a", "ring", "1")  # a second binding adds nothing to the ring
    before = spread()
    assert command("backup", "b.zip", "--only", "definitions")[0] == 0
    lose_everything(place)

    def is_restored():  # the management API learns of a plugin within seconds
        return command("restore", "b.zip")[0] == 0

    wait_until(is_restored, 60, "the restore")
    assert spread() == before

    place.channel.queue_unbind("m", "ring", "2")
    notes = json.loads(command("restore", "b.zip", "--plan", "--json")[1])["consequences"]
    assert [(note["kind"], note["queues"]) for note in notes if note["asks"]] == [("ring", sorted(weights))]

    lose_everything(place)
    plugins("disable")
    code, said = command("restore", "b.zip")
    assert (code != 0, "nothing was changed" in said) == (True, True)
    assert place.admin.rows(api_path("queues", place.vhost)) == []


def test_a_file_s_null_is_a_void_and_its_text_is_another_binding(place):
    settings = Session().settings
    remote = Remote(settings, os.environ, [settings.cookie])
    row = {"vhost": place.vhost, "source": "amq.match", "destination": "q", "destination_type": "queue"}
    void, text = ({**row, "routing_key": "", "arguments": {"region": value}} for value in (None, "undefined"))

    def evaluate(expression):
        return remote.evaluate(settings.node, settings.cookie, expression, PATIENCE_SECONDS)

    def seen():
        rows = live.parse(evaluate(live.EXPRESSION)).definitions["bindings"]
        return [row for row in rows if row["vhost"] == place.vhost]

    place.queue("q")
    place.channel.queue_bind("q", "amq.match", "", {"region": None})
    assert seen() == [void]

    assert evaluate(ctl._importing(json.dumps({"bindings": [void, text]}).encode())) == ""
    assert len(bindings(place, "amq.match")) == 2

    evaluate(live.removal([["bindings", text]]))
    assert seen() == [void]
