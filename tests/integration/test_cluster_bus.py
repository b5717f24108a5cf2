"""Instances of an application know each other, through whatever happens to the members that they are connected to."""

import json
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from threading import Event

import pika
import pytest

from rmqcluster.client import (
    Bus,
    BusSettings,
    Cache,
    Consumer,
    Message,
    NotHandedOver,
    Peer,
    Publisher,
    Refused,
    declare_queue,
)
from rmqcluster.client.letters import build_properties
from tests.support.clusters.cluster import Cluster
from tests.support.common import ENDLESS_SECONDS, PATIENCE_SECONDS, wait_until

INTERVAL_SECONDS = 1.0
INSTANCES = 6
KNOWN_SECONDS = 15.0


@dataclass(slots=True)
class Store:
    """What the instances of an application share."""

    value: int = 0


def settings(formed: Cluster, user: str = "app1", secret: str = "application") -> BusSettings:
    return BusSettings(formed.servers(user=user, secret=secret), interval_seconds=INTERVAL_SECONDS)


@pytest.fixture
def instances(formed: Cluster, monkeypatch: pytest.MonkeyPatch) -> Iterator[list[Bus]]:
    """Some that know each other, spread over the members. No copy in a cache is reloaded for its age."""
    monkeypatch.setattr("rmqcluster.client.cache.AGE_SECONDS", ENDLESS_SECONDS)
    formed.heal()
    with ExitStack() as ends:
        found = [ends.enter_context(Bus(f"shop-{number}", settings(formed))) for number in range(INSTANCES)]
        wait_until(lambda: all_know_each_other(found), PATIENCE_SECONDS, "all know each other")
        yield found


def all_know_each_other(instances: list[Bus]) -> bool:
    everybody = {one.me.instance for one in instances}
    return all({peer.instance for peer in one.peers()} == everybody for one in instances)


def port_of(instance: Bus) -> int | None:
    """Of the member through which it hears the others."""
    server = instance._post.connection.server
    return server.port if server and instance.is_connected else None


@contextmanager
def recovering(instances: list[Bus], lost_port: int) -> Iterator[None]:
    """After the fault in this block, all meet on other members, and a change by any of them reaches every copy."""
    store = Store()
    caches = [Cache(one, "value", lambda: store.value) for one in instances]

    def have_met_again() -> bool:
        return all(port_of(one) not in (None, lost_port) for one in instances) and all_know_each_other(instances)

    def are_right() -> bool:
        return {cache.get() for cache in caches} == {store.value}

    assert are_right()
    yield
    for cache in caches:  # the first change may come before they have met again
        store.value += 1
        cache.changed()
        wait_until(have_met_again, KNOWN_SECONDS, "all have left that member, and know each other")
        wait_until(are_right, 5, "every copy is right")


def test_what_one_says_reaches_all_or_the_one_it_is_for(instances: list[Bus]) -> None:
    """Published, sent and asked; whoever has no answer says why."""
    first, second, *others = instances
    heard: list[tuple[str, object]] = []
    for one in others:
        one.on("price", lambda message, one=one: heard.append((one.me.name, message.value)))
    second.on("price", lambda message: 1 / message.value)

    assert first.publish("price", 7) == INSTANCES - 1
    wait_until(lambda: len(heard) == len(others), PATIENCE_SECONDS, "all heard it")
    first.send(others[0].me, "price", 8)
    wait_until(lambda: (others[0].me.name, 8) in heard, PATIENCE_SECONDS, "it arrives")
    answers = first.ask("price", 0, PATIENCE_SECONDS)
    assert len(heard) == 2 * len(others) + 1
    assert {peer.name for peer in answers.values} == {one.me.name for one in others}
    assert [(peer.name, words) for peer, words in answers.failures.items()] == [
        ("shop-1", "ZeroDivisionError: division by zero")
    ]


def test_what_a_short_program_changes_is_heard(formed: Cluster, instances: list[Bus]) -> None:
    """It may end before it is connected: closing the bus sends what it has said first."""
    store = Store(1)
    caches = [Cache(one, "value", lambda: store.value) for one in instances]
    assert [cache.get() for cache in caches] == [1] * INSTANCES
    with Bus("script", settings(formed)) as here:
        store.value = 2
        here.changed("value")
    wait_until(lambda: all(cache.get() == 2 for cache in caches), PATIENCE_SECONDS, "everybody has read the new value")


@pytest.mark.slow
@pytest.mark.alone
def test_all_know_each_other_again_after_each_kill(formed: Cluster, instances: list[Bus]) -> None:
    """Each member is killed, and returns: peers and copies are right again within 15 s."""
    for number in formed.numbers:
        with recovering(instances, formed.demo.node(number).amqp_port):
            formed.kill(number)
        formed.heal()


@pytest.mark.slow
@pytest.mark.alone
def test_all_know_each_other_again_once_a_hung_member_is_given_up(formed: Cluster, instances: list[Bus]) -> None:
    """Until then Mnesia lets nobody declare a queue, which an instance needs on its new connection."""
    hung, other, _ = sorted(formed.demo.nodes, key=lambda node: node.amqp_port != port_of(instances[0]))
    with recovering(instances, hung.amqp_port):
        formed.pause(hung.number)
        wait_until(lambda: len(formed.seen_by(other.number)) == 2, PATIENCE_SECONDS, "its peers give it up")
    formed.kill(hung.number)  # resumed, it would be restarted in the middle of the next test
    formed.heal()


@pytest.mark.slow
def test_a_flood_does_not_silence_the_others(instances: list[Bus]) -> None:
    """Somebody says more than a slow reader can take: what another says arrives all the same."""
    loud, quiet, reader, *_ = instances
    begun, delivered, heard, never_set = Event(), Event(), Event(), Event()

    def read(message: Message) -> None:
        begun.set()
        if message.sender == quiet.me:
            heard.set()
        else:
            never_set.wait(0.02)  # a slow reader: all of the loud one's messages would take minutes

    reader.on("news", read)
    loud.on("sent", lambda message: delivered.set())
    for _ in range(5000):
        loud.publish("news", "x" * 1000)
    assert begun.wait(PATIENCE_SECONDS)
    quiet.publish("news", "important")
    quiet.publish("sent", True)
    assert delivered.wait(PATIENCE_SECONDS)  # the time that the brokers take for the flood is not the reader's
    assert heard.wait(10)
    assert all_know_each_other(instances)


def test_who_is_hostile_is_ignored(formed: Cluster, instances: list[Bus]) -> None:
    """Anything may arrive; an account that may not be on the bus is told so, and nobody speaks as another account."""
    with formed.channel(1, "app1", formed.secret("application")) as channel:
        stranger = build_properties("hello", Peer("a" * 32, "stranger"), "app1", 1)
        for body in (b"", b"{", b'{"capabilities": 1}', b"x" * 10_000_000):
            channel.basic_publish("system.fanout", "", body, stranger)
        with pytest.raises(pika.exceptions.ChannelClosedByBroker, match="user_id"):
            channel.basic_publish("system.fanout", "", b"", pika.BasicProperties(user_id="admin"))
    wait_until(lambda: all(sum(one.ignored.values()) >= 4 for one in instances), PATIENCE_SECONDS, "they are counted")
    assert all_know_each_other(instances)
    with Bus("worker", settings(formed, "worker1", "worker")) as outsider, pytest.raises(Refused, match="access"):
        outsider.wait(PATIENCE_SECONDS)


@pytest.mark.ci
def test_an_operator_sees_and_asks_the_instances(formed: Cluster, instances: list[Bus]) -> None:
    """`rmqcluster bus`, with an application's account; whoever does not answer makes the command fail."""

    def command(*arguments: str) -> tuple[int, str]:
        argv = [sys.executable, "-m", "rmqcluster", "bus", *arguments]
        done = subprocess.run(argv, env=formed.told(), capture_output=True, text=True, timeout=60, check=False)
        return done.returncode, done.stdout + done.stderr

    heard = Event()
    instances[0].on("stop", lambda message: heard.set())
    for one in instances:
        one.on("load", lambda message, one=one: [one.me.name, message.value])
    names = [one.me.name for one in instances]

    code, said = command("peers", "--json")
    assert (code, [peer["name"] for peer in json.loads(said)]) == (0, names)
    assert command("ask", "load", "5") == (0, "".join(f'{name}: ["{name}", 5]\n' for name in names))
    assert command("send", "stop", "--to", names[0]) == (0, f"sent to {names[0]}\n")
    assert heard.wait(PATIENCE_SECONDS)
    code, said = command("ask", "nothing")
    assert (code, said.count("it has no function for this")) == (1, INSTANCES)


def test_the_status_lists_the_instances_with_their_consoles(formed: Cluster) -> None:
    """Read through a broker, for as long as they are connected."""
    formed.heal()

    def is_listed() -> bool:
        return "https://shop.example/console" in formed.cli(1, "status").stdout

    with Bus("shop", settings(formed), console="https://shop.example/console"):
        wait_until(is_listed, PATIENCE_SECONDS, "it is listed")
    wait_until(lambda: not is_listed(), PATIENCE_SECONDS, "it is gone")


def test_a_message_for_a_peer_of_another_account_does_not_reach_its_namesake(formed: Cluster) -> None:
    formed.heal()
    own = settings(formed)
    declare_queue("app1.parcels", own.servers)
    with (
        Bus("sender", own) as sender,
        Bus("packer", own) as packer,
        packer.inbox() as inbox,
        Publisher(own.servers) as publisher,
        Consumer("app1.parcels", own.servers) as parcels,
    ):
        publisher.publish("app1.parcels", "", "parcel").result()
        delivery = parcels.get(timeout=PATIENCE_SECONDS)
        with pytest.raises(NotHandedOver, match="another account"):
            sender.hand_over(delivery, replace(packer.me, account="app2"))

        sender.hand_over(delivery, packer.me)
        arrived = inbox.get(timeout=PATIENCE_SECONDS)
        arrived.ack()
    with formed.channel(1) as channel:  # the cluster is shared
        for queue in ("app1.parcels", "bus.app1.to.packer"):
            channel.queue_delete(queue)
        channel.exchange_delete("app1.parcels")
    assert arrived.body == b"parcel"
