"""A cluster grows and shrinks in the order that `up` follows, under a load that counts every message."""

import json
import threading
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager, suppress

import pika
import pytest

from tests.support.clusters.cluster import PERSISTENT, Cluster
from tests.support.common import never, wait_until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]
STREAM, SECONDS = "scaling.stream", 180


@pytest.fixture(autouse=True)
def patient_commands(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("tests.support.clusters.cluster.COMMAND_SECONDS", 2 * SECONDS)


def start(cluster: Cluster, size: int, *numbers: int) -> None:
    cluster.start(*numbers, extra={"RMQCLUSTER_SIZE": str(size)})


def stop(cluster: Cluster, number: int) -> None:
    cluster.terminate(number)
    assert cluster.exit_code(number) == 0


def joined(cluster: Cluster, number: int) -> None:
    wait_until(lambda: cluster.name(number) in cluster.redis_dump()["heartbeats"], SECONDS, f"{number} is a member")


def resize(cluster: Cluster, size: int, *numbers: int) -> None:
    for number in numbers:
        stop(cluster, number)
        start(cluster, size, number)
        joined(cluster, number)


def healthy(cluster: Cluster) -> None:
    try:
        wait_until(lambda: (cluster.status(1) or {}).get("verdict") == "healthy", SECONDS, "the cluster is healthy")
    except AssertionError as error:
        raise AssertionError(cluster.cli(1, "status").stdout) from error


def replicas(cluster: Cluster) -> dict[str, list[str]]:
    """Quorum queue or stream -> its members."""
    rows = cluster.ctl(1, "-q", "list_queues", "-p", "/fog", "name", "type", "members", "--formatter", "json")
    return {row["name"]: row["members"] for row in json.loads(rows) if row["type"] != "classic"}


def is_held(cluster: Cluster, number: int) -> bool:
    return str(cluster.row(number).get("held")).startswith("FORGOTTEN") and not cluster.has_broker(number)


def retire(cluster: Cluster, *numbers: int) -> None:
    """Refused for a classic queue of a virtual host that nobody provisioned; done without it, and only once."""
    names, last = [cluster.name(number) for number in numbers], numbers[-1]
    cluster.ctl(1, "eval", classic_queue_on(cluster.name(last)))
    refusals = json.loads(cluster.ask(1, "retire", "--plan", "--json", *names))["refusals"]
    assert [f"{cluster.name(last)}: other audit" in words for words in refusals] == [True]
    refused = cluster.cli(1, "retire", "--yes", *names)
    assert (refused.returncode, "other audit" in refused.stderr) == (1, True)
    assert [text for text in cluster.history("operation") if "retire" in text] == []

    cluster.ctl(1, "delete_vhost", "other")
    assert json.loads(cluster.ask(1, "retire", "--plan", "--json", *names)) == {"refusals": []}
    cluster.ask(1, "retire", "--yes", *names)
    assert cluster.member_names(1).isdisjoint(names)
    assert all(set(members).isdisjoint(names) for members in replicas(cluster).values())
    wait_until(lambda: all(is_held(cluster, number) for number in numbers), SECONDS, "they stay out")
    for number in numbers:
        stop(cluster, number)
    assert "nothing to do" in cluster.ask(1, "retire", "--yes", *names)
    assert cluster.history("failed") == []


def classic_queue_on(node: str) -> str:
    arguments = '[{<<"x-queue-leader-locator">>, longstr, <<"client-local">>}]'
    declaration = f'[rabbit_misc:r(<<"other">>, queue, <<"audit">>), true, false, {arguments}, none, <<"test">>]'
    declare = f"rpc:call('{node}', rabbit_amqqueue, declare, {declaration})"
    return f'ok = rabbit_vhost:add(<<"other">>, <<"test">>), {{new, _}} = {declare}, ok.'


def spread(cluster: Cluster, size: int, replica_count: int = 3) -> None:
    cluster.ask(1, "rebalance", "--replicas", "--yes")
    found = replicas(cluster)
    load = Counter(node for members in found.values() for node in members)
    assert {len(members) for name, members in found.items() if name != STREAM} == {replica_count}
    assert len(found[STREAM]) == size
    assert len(load) == size
    assert max(load.values()) - min(load.values()) <= 1
    cluster.ask(1, "rebalance", "--replicas", "--yes")
    assert replicas(cluster) == found


@contextmanager
def counted(cluster: Cluster, readers: tuple[int, ...] = (1,)) -> Iterator[None]:
    """Quorum queues and a stream take messages meanwhile, and none that was confirmed may be missing afterwards.

    The stream is read through each member in `readers`.
    """
    ledger, confirmed, over = cluster.ledger(), set[bytes](), threading.Event()
    ledger.declare()
    with cluster.channel(1) as channel:
        channel.queue_declare(STREAM, durable=True, arguments={"x-queue-type": "stream"})

    def publish() -> None:
        sent = 0
        while not over.wait(0.2):
            with suppress(pika.exceptions.AMQPError, OSError), cluster.channel(1) as channel:
                while not over.wait(0.1):
                    sent += 1
                    channel.basic_publish("", STREAM, str(sent).encode(), PERSISTENT, mandatory=True)
                    confirmed.add(str(sent).encode())

    publisher = threading.Thread(target=publish, daemon=True)
    publisher.start()
    ledger.start()
    try:
        yield
        so_far = len(confirmed), ledger.confirmed()
        wait_until(lambda: len(confirmed) > so_far[0] and ledger.confirmed() > so_far[1], SECONDS, "both go on")
    finally:
        over.set()
        ledger.stop()
    publisher.join(30)
    summary = ledger.drain()
    assert (summary.lost, summary.unexpected) == ((), ())
    for number in readers:
        assert not missing_from_stream(cluster, number, confirmed), number


def missing_from_stream(cluster: Cluster, number: int, confirmed: set[bytes]) -> set[bytes]:
    missing = set(confirmed)
    with cluster.channel(number) as channel:
        channel.basic_qos(prefetch_count=500)
        for method, _, body in channel.consume(STREAM, arguments={"x-stream-offset": "first"}, inactivity_timeout=10):
            if method is None or not missing:
                break
            channel.basic_ack(method.delivery_tag)
            missing.discard(body)
    return missing


@pytest.mark.parametrize(
    ("settings", "replica_count"), [({}, 5), ({"RMQCLUSTER_REPLICAS_MAX": ""}, 3)], ids=["new", "existing"]
)
def test_three_five_three_five(make_cluster, settings: dict[str, str], replica_count: int) -> None:
    """Out with the new members first, in, and out again over the retired volumes."""
    cluster = make_cluster(5, settings, series="4.2")
    cluster.redis_start()
    start(cluster, 3, 1, 2, 3)
    cluster.await_members(1, 2, 3)
    with counted(cluster, readers=(1, 2, 3, 4, 5)):
        for number in (4, 5):
            start(cluster, 5, number)
            joined(cluster, number)
        spread(cluster, 5, replica_count)
        retire(cluster, 5, 4)
        assert {len(members) for members in replicas(cluster).values()} == {3}
        healthy(cluster)

        start(cluster, 5, 4, 5)
        for number in (4, 5):
            wait_until(lambda number=number: is_held(cluster, number), SECONDS, "it stays out")
            cluster.ask(1, "rejoin", cluster.name(number), "--yes")
        resize(cluster, 5, 1, 2, 3)
        spread(cluster, 5, replica_count)
        healthy(cluster)
    cluster.assert_one()


@pytest.mark.parametrize("series", ["4.1", "4.2"])
def test_one_three_one(make_cluster, series: str) -> None:
    """On Mnesia and on Khepri. A retired member of size 1 does not serve on its own, even without Redis."""
    cluster = make_cluster(3, series=series)
    cluster.redis_start()
    start(cluster, 1, 1)
    cluster.await_members(1)
    with counted(cluster):
        resize(cluster, 3, 1)
        for number in (2, 3):
            start(cluster, 3, number)
            joined(cluster, number)
        spread(cluster, 3)
        healthy(cluster)

        resize(cluster, 1, 1)
        retire(cluster, 3, 2)
        healthy(cluster)
        resize(cluster, 1, 1)
    cluster.redis_kill()
    start(cluster, 1, 2)
    never(lambda: cluster.has_broker(2), 10, "a retired member booted")
