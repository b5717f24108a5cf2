"""A replica in which a backup meets an altered message is reported, and rebuilt if the others are sound."""

import json

import pytest

from rmqcluster.broker.erlang import json_answer
from tests.integration.cut_shop import QUORUM, STREAM, new_shop
from tests.integration.movers import body
from tests.support.common import PATIENCE_SECONDS, wait_until
from tests.support.cuts import change_a_byte

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600), pytest.mark.usefixtures("unpaused")]


@pytest.fixture
def shop(formed, monkeypatch):
    with new_shop(formed, monkeypatch) as made:
        yield made


@pytest.fixture
def unpaused(shop):
    yield
    shop.cluster.cli(1, "resume")


def fill(shop, name, arguments, first):
    """Returns the numbers of three messages, which are then in the files of all replicas. Member 2 leads."""
    numbers = list(range(first, first + 3))
    shop.declare(name, 2, arguments)
    for number in numbers:
        shop.publish(name, [number])
    shop.cuts.brokers.evaluate(json_answer("[rabbit_quorum_queue:wal_force_roll_over(N) || N <- [node() | nodes()]]"))
    return numbers


def alter(shop, member, number):
    wait_until(lambda: change_a_byte(shop.cluster.mnesia(member), body(number)), PATIENCE_SECONDS, "it is in a file")


def read(shop, member, name):
    """Returns the bodies that a consumer on this member gets, and leaves them there."""
    arguments = {"x-stream-offset": "first"} if "events" in name else None
    with shop.cluster.channel(member) as channel:
        channel.basic_qos(prefetch_count=3)
        deliveries = channel.consume(name, arguments=arguments, inactivity_timeout=20)
        return [next(deliveries)[2] for _ in range(3)]


def await_history(shop, outcome, *words):
    def has_them():
        return any(all(word in text for word in words) for text in shop.cluster.history(outcome))

    wait_until(has_them, PATIENCE_SECONDS, f"the history has {words}")


def await_status(shop, words):
    wait_until(lambda: words in json.dumps(shop.cluster.status(1)), PATIENCE_SECONDS, f"the status says {words}")


def test_an_altered_leader_is_reported_and_rebuilt(shop):
    shop.cluster.ask(1, "pause")
    filled = {"a.orders": fill(shop, "a.orders", QUORUM, 8001), "a.events": fill(shop, "a.events", STREAM, 8011)}
    fill(shop, "a.sound", QUORUM, 8021)
    for numbers in filled.values():
        alter(shop, 2, numbers[1])

    assert shop.cuts.take().gaps() == {}
    assert body(8002) not in read(shop, 2, "a.orders")
    shop.cluster.ask(1, "resume")
    await_status(shop, "a.orders")

    for name, numbers in filled.items():
        await_history(shop, "done", name, "has a new replica")
        for member in (1, 2, 3):
            assert read(shop, member, name) == list(map(body, numbers))
    await_status(shop, '"verdict": "healthy"')
    assert len([text for text in shop.cluster.history("done") if "has a new replica" in text]) == 2


def test_a_rebuild_that_was_cut_short_after_the_removal_is_finished(shop):
    shop.cluster.ask(1, "pause")
    numbers = fill(shop, "c.orders", QUORUM, 8201)
    alter(shop, 2, numbers[1])
    assert shop.cuts.take().gaps() == {}
    removal = f"""begin {{ok, Q}} = rabbit_amqqueue:lookup(rabbit_misc:r(<<"/fog">>, queue, <<"c.orders">>)),
        {{R, _}} = amqqueue:get_pid(Q), Old = {{R, '{shop.cluster.name(2)}'}}, ok = ra:stop_server(quorum_queues, Old),
        element(1, ra:remove_member([{{R, N}} || N <- [node() | nodes()]] -- [Old], Old, 5000)) end"""
    wait_until(lambda: shop.cuts.brokers.evaluate(json_answer(removal)) == "ok", PATIENCE_SECONDS, "it is removed")
    shop.cluster.ask(1, "resume")

    def has(pattern):
        return any(body(numbers[0]) in file.read_bytes() for file in shop.cluster.mnesia(2).glob(pattern))

    # RabbitMQ drops the replica from the queue's record, and so the growth of queues may come before the repair.
    wait_until(lambda: has("*/kept-replicas/*/*.segment"), PATIENCE_SECONDS, "the old files are set aside")
    wait_until(lambda: has("*/quorum/*/*.wal") or has("*/quorum/*/*/*.segment"), PATIENCE_SECONDS, "it is copied")
    await_status(shop, '"verdict": "healthy"')
    assert read(shop, 2, "c.orders") == list(map(body, numbers))


@pytest.mark.parametrize(
    ("name", "arguments", "first", "words"),
    [
        ("b.orders", QUORUM, 8101, ("rabbitmq-queues", "delete_member")),
        ("b.events", STREAM, 8111, ("rabbitmq-streams", "delete_replica")),
    ],
)
def test_it_stays_if_another_replica_has_damage_that_nobody_has_met(shop, name, arguments, first, words):
    cluster = shop.cluster
    cluster.ask(1, "pause")
    numbers = fill(shop, name, arguments, first)
    alter(shop, 2, numbers[0])
    alter(shop, 3, numbers[2])
    assert shop.cuts.take().gaps() == {}
    cluster.ask(1, "resume")

    await_history(shop, "failed", name, "was left as it is", cluster.name(3))
    await_status(shop, "another one is damaged too")
    print(cluster.cli(1, "status").stdout)
    assert not [text for text in cluster.history("done") if name in text]

    cluster.ask(1, "pause")
    for member in (2, 3):
        cluster.ctl(1, words[1], "--vhost", "/fog", name, cluster.name(member), tool=words[0])
    cluster.ask(1, "resume")
    await_status(shop, '"verdict": "healthy"')
    assert read(shop, 2, name) == list(map(body, numbers))
