"""Dead letters on a real broker: each dead end is named, and its printed remedy makes them arrive."""

import itertools
import json
import time

import pika
import pytest

from rmqcluster.broker.definitions import reading
from rmqcluster.broker.erlang import as_json
from rmqcluster.broker.workload.sampler import Sampler
from rmqcluster.cluster.core.queues.notes import full, in_words
from rmqcluster.cluster.core.remarks import NoteKind
from rmqcluster.cluster.workload.judge import Author, Moment, judge
from rmqcluster.cluster.workload.series import Series
from tests.broker.replicas.streams_rig import evaluate
from tests.broker.replicas.upkeep_rig import USER, channel
from tests.support.broker_rig import rigs
from tests.support.common import PATIENCE_SECONDS, wait_until

pytestmark = [pytest.mark.broker, pytest.mark.slow, pytest.mark.xdist_group("dead-letters"), pytest.mark.timeout(400)]

AT_LEAST_ONCE = {"dead_letter_strategy": "at-least-once", "overflow": "reject-publish"}
# Queues report every 5 s, and dead letters are tried again every 3 minutes. Samples are 15 s apart.
FASTER = {
    "collect_statistics_interval": 500,
    "quorum_tick_interval": 500,
    "dead_letter_worker_publisher_confirm_timeout": 3000,
}
SAMPLE_SECONDS = 2


@pytest.fixture(scope="module")
def rig():
    with rigs(1) as [broker]:
        broker.start_ready()
        evaluate(broker, USER.rstrip("."))
        evaluate(broker, ", ".join(f"application:set_env(rabbit, {key}, {value})" for key, value in FASTER.items()))
        yield broker


@pytest.fixture
def scene(rig):
    with channel(rig) as client:
        scene = Scene(rig, client)
        yield scene
        for name in scene.queues:
            client.queue_delete(name)


class Scene:
    """An application's queues, and the rules for warnings, for which each sample takes 15 s."""

    def __init__(self, rig, client):
        self.rig, self.client, self.queues, self.received = rig, client, [], {}
        self.report, self.series, self.now, self.seen = None, Series(), 0, {}

    def declare(self, name, kind="quorum", bound=None, **arguments):
        arguments = {f"x-{key.replace('_', '-')}": value for key, value in arguments.items()}
        self.client.queue_declare(name, durable=True, arguments={"x-queue-type": kind, **arguments})
        self.queues.append(name)
        for exchange, key in (bound or {}).items():
            self.client.queue_bind(name, exchange, key)

    def exchange(self, name, kind="topic", **arguments):
        self.client.exchange_declare(name, kind, durable=True, arguments=arguments)

    def publish(self, key, count, exchange=""):
        for number in range(count):
            self.client.basic_publish(exchange, key, f"{key} {number}".encode(), pika.BasicProperties(delivery_mode=2))

    def reject(self, queue, count):
        for _ in range(count):
            method = wait_until(lambda: self.client.basic_get(queue)[0], PATIENCE_SECONDS, f"a message in {queue}")
            self.client.basic_reject(method.delivery_tag, requeue=False)

    def kill(self, queue, count):
        self.publish(queue, count)
        self.reject(queue, count)

    def receive(self, queue, key, count):
        """Consume until these messages have arrived."""
        expected = {f"{key} {number}".encode() for number in range(count)}
        received = self.received.setdefault(queue, set())

        def has_all():
            self.client.connection.sleep(0.2)
            return expected <= received

        consumer = self.client.basic_consume(queue, lambda *delivery: received.add(delivery[-1]), auto_ack=True)
        wait_until(has_all, PATIENCE_SECONDS, f"{count} dead letters in {queue}")
        self.client.basic_cancel(consumer)

    def look(self, samples=1):
        """Take samples, and return the text of each active warning by its kind and queue."""
        for _ in range(samples):
            self.client.connection.sleep(SAMPLE_SECONDS)
            self.sample = Sampler(self.rig.ctl.read_json, self.rig.settings.node).take(False)
            assert (self.sample.has_routes, self.sample.members[0].unread) == (True, set())
            self.now += 15
            moment = Moment(self.now, time.time())
            author = Author(self.rig.settings.node, patience=0.15)
            self.report, self.series = judge(self.report, self.series, self.sample, moment, author)
            self.seen |= {(warning.kind, warning.subject.name): warning for warning in self.report.warnings}
        return {(warning.kind, warning.subject.name): warning.text for warning in self.report.warnings}

    def expect(self, kind, words_by_queue):
        """Wait until exactly these queues have had a warning, each with its words."""
        for _ in range(12):
            self.look()
            texts = {topic: warning.text for topic, warning in self.seen.items()}
            wrong = [name for name, words in words_by_queue.items() if words not in texts.get((kind, name), "")]
            if not wrong:
                break
        assert not wrong, "\n".join(map(str, [*texts.values(), *self.sample.queues]))
        assert texts.keys() == {(kind, name) for name in words_by_queue}

    def paste(self, kind, *queues):
        """Put the rows of these warnings' remedies into a definitions file, check that, and apply it."""
        file = {"vhosts": [{"name": "/fog"}]}
        for step in (step for queue in queues for step in self.seen[kind, queue].remedy):
            for section in ("queues", "exchanges", "bindings", "policies"):
                if f'row to "{section}"' in step.text:
                    file.setdefault(section, []).append(json.loads(step.row))
        reading.check(file, "/fog")
        self.queues += [row["name"] for row in file.get("queues", ())]
        self.apply({section: rows for section, rows in file.items() if section != "vhosts"})

    def apply(self, definitions):
        evaluate(self.rig, f"ok = rabbit_definitions:import_parsed({as_json(definitions)})")

    def cut_off(self, queue):
        """Leave a quorum queue as it is when its only member is away."""
        name = f'rabbit_misc:r(<<"/fog">>, queue, {as_json(queue)})'
        server = f"amqqueue:get_pid(element(2, rabbit_amqqueue:lookup({name})))"
        move = "fun(Q) -> amqqueue:set_pid(Q, {element(1, amqqueue:get_pid(Q)), away@localhost}) end"
        evaluate(self.rig, f"ok = ra:stop_server(quorum_queues, {server}), timer:sleep(500)")
        evaluate(self.rig, f"rabbit_amqqueue:update({name}, {move})")
        self.queues.remove(queue)


def test_held_dead_letters_are_named_and_arrive_after_the_remedy(scene):
    for name in ("events", "dead"):
        scene.exchange(name)
    scene.declare("living", bound={"dead": "living.#"})
    scene.declare("orders", bound={"events": "#"}, dead_letter_exchange="dead", **AT_LEAST_ONCE)
    with scene.client.connection.channel() as unconfirmed:
        for key, count in (("removed.x", 40), ("living.x", 900)):
            for number in range(count):
                unconfirmed.basic_publish("events", key, f"{key} {number}".encode())
    for method, _, _ in itertools.islice(scene.client.consume("orders"), 940):
        scene.client.basic_reject(method.delivery_tag, requeue=False)
    scene.client.cancel()
    scene.declare("no-exchange", dead_letter_exchange="absent", **AT_LEAST_ONCE)
    scene.declare("small", "classic", max_length=2, overflow="reject-publish")
    scene.declare("frozen")
    scene.declare("fine")
    targets = {"no-queue": "gone", "to-full": "small", "to-frozen": "frozen", "first": "frozen", "healthy": "fine"}
    for name, key in targets.items():
        scene.declare(name, dead_letter_exchange="", dead_letter_routing_key=key, **AT_LEAST_ONCE)
    frozen = (
        'element(1, amqqueue:get_pid(element(2, rabbit_amqqueue:lookup({resource, <<"/fog">>, queue, <<"frozen">>}))))'
    )
    scene.kill("to-frozen", 1)  # at the first contact, the forwarding process itself waits
    scene.receive("frozen", "to-frozen", 1)
    scene.received.clear()
    evaluate(scene.rig, f"sys:suspend({frozen})")
    for name in ("no-exchange", *targets):
        scene.kill(name, 5)
    scene.declare("loop", dead_letter_exchange="", message_ttl=1, **AT_LEAST_ONCE)
    scene.publish("loop", 5)

    held = "dead letters, and cannot pass on the oldest:"
    expected = {
        "orders": f'holds 940 {held} the exchange "dead" routes the key "removed.x" to no queue',
        "no-exchange": f'holds 5 {held} the exchange "absent" does not exist',
        "no-queue": f'holds 5 {held} there is no queue "gone"',
        "to-full": f'holds 3 {held} the queue "small" is full',
        "to-frozen": f'holds 5 {held} the queue "frozen" is unavailable',
        "first": f"holds 5 {held} RabbitMQ's process that forwards them is silent",
        "loop": f'holds 5 {held} their route through the queue "loop" is a cycle',
    }
    try:
        scene.expect("dead_letters", expected)
    finally:
        evaluate(scene.rig, f"sys:resume({frozen})")
    assert scene.client.basic_get("living")[0] is None
    assert [(row.ready, row.held_dead_letters) for row in scene.report.queues if row.name == "orders"] == [(0, 940)]

    scene.paste("dead_letters", *expected)
    scene.receive("living", "living.x", 900)
    scene.receive("orders.dead", "removed.x", 40)
    for source, target in {**targets, "no-exchange": "no-exchange.dead", "loop": "loop.dead"}.items():
        scene.receive(target, source, 5)
    wait_until(lambda: not scene.look(), PATIENCE_SECONDS, "the warnings end")


def test_a_route_that_was_added_is_not_missed_until_the_next_attempt(scene):
    def causes():
        scene.look(2)
        return {queue.name: queue.held_at.cause for queue in scene.sample.queues if queue.held_at}

    retry = "application:set_env(rabbit, dead_letter_worker_publisher_confirm_timeout, {})"
    evaluate(scene.rig, retry.format(600_000))
    kinds = ("topic", "direct", "headers")
    for kind in kinds:
        scene.exchange(f"late-{kind}", kind)
        scene.declare(kind, dead_letter_exchange=f"late-{kind}", **AT_LEAST_ONCE)
        scene.kill(kind, 2)
    wait_until(lambda: causes() == dict.fromkeys(kinds, "no_route"), PATIENCE_SECONDS, "no queue has a route")
    evaluate(scene.rig, retry.format(FASTER["dead_letter_worker_publisher_confirm_timeout"]))

    scene.declare("receiver", bound={"late-topic": "#", "late-direct": "direct"})
    scene.client.queue_bind("receiver", "late-headers", arguments={"x-match": "all", "never": "set"})

    assert causes() == {"headers": "no_route"}


def test_held_dead_letters_make_a_queue_full(scene):
    scene.declare("clogged", max_length=5, dead_letter_exchange="missing", **AT_LEAST_ONCE)
    scene.declare("feeder", dead_letter_exchange="", dead_letter_routing_key="clogged", **AT_LEAST_ONCE)
    scene.kill("clogged", 6)  # a quorum queue refuses publishers only once it is over its limit
    with channel(scene.rig) as publisher, pytest.raises(pika.exceptions.NackError):
        publisher.basic_publish("", "clogged", b"refused")

    def full_notes():
        report = scene.rig.ctl.replicas.queues()
        return [note for note in in_words(report, 1, full(report, frozenset())) if note.kind is NoteKind.FULL]

    [note] = wait_until(full_notes, PATIENCE_SECONDS, "the queue is seen to be full")
    assert "/fog clogged (6 of 5 messages, 6 of them dead letters" in note.what
    assert "start the consumers" not in note.do
    scene.kill("feeder", 2)
    scene.expect("dead_letters", {"clogged": '"missing" does not exist', "feeder": 'the queue "clogged" is full'})

    scene.paste("dead_letters", "clogged")
    wait_until(lambda: not full_notes(), PATIENCE_SECONDS, "the queue has room")
    scene.receive("clogged", "feeder", 2)


# The queues whose dead letters are lost at another queue, each with that queue.
LOSING_TARGETS = {"no-queue": "missing", "to-refusing": "refusing", "to-ring": "ring", "to-away": "away"}


def declare_routes_of_at_most_once(scene):
    """Declare a queue for each way in which dead letters are lost, and some similar ones that lose none."""
    scene.exchange("jobs", "direct")
    scene.exchange("unbound", "headers")
    scene.exchange("chained", "fanout")
    scene.exchange("picky")
    scene.client.exchange_bind("picky", "chained")
    scene.exchange("diverted", "direct", **{"alternate-exchange": "amq.fanout"})
    scene.declare("kept", bound={"picky": "good", "amq.fanout": ""})
    scene.declare("refusing", "classic", max_length=3, overflow="reject-publish")
    scene.declare("ring", max_length=3)
    scene.declare("lenient", max_length=3, overflow="reject-publish")
    scene.declare("away")
    scene.cut_off("away")
    for name in ("refusing", "ring", "lenient"):
        scene.publish(name, 3)
    scene.declare("no-exchange", "classic", dead_letter_exchange="nowhere")
    scene.declare("poison", dead_letter_exchange="nowhere-else", delivery_limit=0)
    scene.declare("no-binding", dead_letter_exchange="unbound", dead_letter_strategy="at-least-once")
    scene.declare("one-key", "classic", bound={"jobs": "good"}, dead_letter_exchange="chained")
    scene.client.queue_bind("one-key", "jobs", "bad")
    scene.declare("by-alternate", dead_letter_exchange="diverted")
    for name, key in {**LOSING_TARGETS, "to-lenient": "lenient", "healthy": "kept", "acknowledged": "missing"}.items():
        scene.declare(name, dead_letter_exchange="", dead_letter_routing_key=key)
    scene.declare("ping", "classic", message_ttl=1, dead_letter_exchange="", dead_letter_routing_key="pong")
    scene.declare("pong", "classic", message_ttl=1, dead_letter_exchange="", dead_letter_routing_key="ping")
    scene.declare("cycle", "classic", message_ttl=1, dead_letter_exchange="")
    scene.declare("work", "classic", dead_letter_exchange="", dead_letter_routing_key="retry")
    scene.declare("retry", "classic", message_ttl=15_000, dead_letter_exchange="", dead_letter_routing_key="work")


def send_seven_along_each_route(scene):
    for name in ("no-exchange", "no-binding", "by-alternate", "to-lenient", "healthy", "work", *LOSING_TARGETS):
        scene.kill(name, 7)
    for name in ("ping", "cycle", "acknowledged"):
        scene.publish(name, 7)
    scene.receive("acknowledged", "acknowledged", 7)
    scene.publish("bad", 7, "jobs")
    scene.reject("one-key", 7)
    scene.publish("poison", 7)
    for _ in range(7):
        scene.client.basic_reject(scene.client.basic_get("poison")[0].delivery_tag, requeue=True)


def test_lost_dead_letters_are_counted_and_arrive_after_the_remedy(scene):
    declare_routes_of_at_most_once(scene)
    assert not scene.look(2)

    send_seven_along_each_route(scene)

    lost = "has lost about 7 dead letters:"
    expected = {
        "no-exchange": f'{lost} the exchange "nowhere" does not exist',
        "poison": f'{lost} the exchange "nowhere-else" does not exist',
        "no-binding": f'{lost} the exchange "unbound" routes the key "no-binding" to no queue. Its strategy at-least',
        "one-key": 'has lost up to 7 dead letters: the exchange "chained" routes the key "bad" to no queue',
        "no-queue": f'{lost} there is no queue "missing"',
        "to-refusing": f'{lost} the queue "refusing" is full, and refuses them',
        "to-ring": f'{lost} the queue "ring" is full, and deletes',
        "to-away": f'{lost} the queue "away" is unavailable',
        "ping": f'{lost} their route through the queue "pong" is a cycle',
        "cycle": f'{lost} their route through the queue "cycle" is a cycle',
    }
    scene.expect("dropped", expected)
    for source, target in {"to-lenient": "lenient", "work": "work"}.items():
        scene.receive(target, source, 7)
    assert scene.client.queue_declare("refusing", passive=True).method.message_count == 3

    scene.paste("dropped", *expected)
    scene.look()  # the policies take effect
    scene.publish("bad", 2, "jobs")
    scene.reject("one-key", 2)
    scene.receive("one-key.dead", "bad", 2)
    scene.publish("cycle", 2)
    scene.receive("cycle.dead", "cycle", 2)
    for source in ("no-exchange", "poison", "no-binding", "no-queue"):
        scene.kill(source, 2)
        scene.receive(LOSING_TARGETS.get(source, f"{source}.dead"), source, 2)
    scene.client.queue_unbind("no-binding.dead", "unbound", "#")
    scene.kill("no-binding", 2)
    wait_until(lambda: ("dead_letters", "no-binding") in scene.look(), PATIENCE_SECONDS, "at-least-once holds them")
