"""Messages with one key keep their order, whatever happens to the runners and to the members."""

import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import Future, wait
from contextlib import ExitStack
from itertools import count
from pathlib import Path

import pytest

from rmqcluster.client import Bus, BusSettings, KeyStopped, Receipt, Slices
from rmqcluster.client.slices import owners, slice_of
from rmqcluster.errors import ConfigurationError
from tests.support.clusters.cluster import Cluster
from tests.support.common import PATIENCE_SECONDS, wait_until

KEYS = [f"customer-{number}" for number in range(40)]  # enough for some in every slice
WAVE = 200
SOON_MISSED = {"RMQCLUSTER_BUS_SECONDS": "1", "RMQCLUSTER_AMQP_HEARTBEAT_SECONDS": "2"}
RUNNER = """
import sys
import time

from rmqcluster.client import Slices

with Slices(sys.argv[1], 6).consume(sys.argv[2]) as runner:
    for delivery in runner:
        print(time.monotonic(), delivery.body.decode(), flush=True)
        delivery.ack()
"""
STOPS_WITH_A_BUFFERED_MESSAGE = """
import os
import signal
import sys
import time

from rmqcluster.client import Slices

with Slices(sys.argv[1], 6).consume("stopped") as runner:
    while runner._arrived.empty():
        time.sleep(0.01)
    sys.setswitchinterval(1)  # so that this thread goes on before the connection's does
    os.kill(os.getpid(), signal.SIGSTOP)
    delivery = runner.get()
    print(delivery.body.decode())
    delivery.ack()
"""
names = count()


@pytest.fixture
def slices(formed: Cluster) -> Iterator[Slices]:
    """Six, new for each test."""
    formed.heal()
    servers = formed.servers(user="app1", secret="application")
    found = Slices(f"orders{next(names)}", 6, servers)
    found.declare()
    yield found
    found.close()
    formed.heal()  # RabbitMQ waits for 5 s for each replica that is away
    with formed.channel(1) as channel:
        for queue in (*found.queues, found.dead):
            channel.queue_delete(queue)
        channel.exchange_delete(found.exchange)


class Runners:
    """Processes that write down what they were given."""

    def __init__(self, formed: Cluster, slices: Slices, place: Path) -> None:
        self._place, self._name = place, slices.name.partition(".")[2]
        self._environment = {**formed.told(), **SOON_MISSED}

    def start(self, name: str, ends: ExitStack) -> subprocess.Popen[bytes]:
        argv = [sys.executable, "-c", RUNNER, self._name, name]
        with (self._place / name).open("w") as said:
            process = subprocess.Popen(argv, env=self._environment, stdout=said, cwd=self._place)
        ends.callback(process.wait, PATIENCE_SECONDS)
        ends.callback(process.kill)
        return process

    def seen(self, *names: str) -> list[tuple[float, str, int]]:
        """When which key and number came to any of these, in this order."""
        lines = [line.split() for name in names for line in (self._place / name).read_text().splitlines(keepends=True)]
        return sorted((float(line[0]), line[1], int(line[2])) for line in lines if len(line) == 3)

    def processed(self, *names: str) -> set[int]:
        """The numbers that came to any of these."""
        return {number for _, _, number in self.seen(*names)}


@pytest.mark.slow
def test_every_key_keeps_its_order_through_the_loss_of_runners(formed: Cluster, slices: Slices, tmp_path: Path) -> None:
    """One is killed, one hangs until others have taken over and goes on, a member is killed: nothing is lost."""
    runners, sent = Runners(formed, slices, tmp_path), list[Future[Receipt]]()
    shares = owners(slices.queues, ("a", "b", "c"))
    owner_of = {key: shares[slices.queues[slice_of(key, slices.count)]] for key in KEYS}
    assert set(owner_of.values()) == {"a", "b", "c"}, "the loss of a runner without keys would prove nothing"

    def publish(count: int) -> set[int]:
        numbers = range(len(sent), len(sent) + count)
        sent.extend(slices.publish(key := KEYS[number % len(KEYS)], f"{key} {number}") for number in numbers)
        return set(numbers)

    def each_has_its_share() -> bool:
        wave = publish(len(KEYS))  # a slice moves only after a message
        wait_until(lambda: wave <= runners.processed(*"abc"), PATIENCE_SECONDS, "each key is processed")
        return all(owner_of[key] == name for name in "abc" for _, key, number in runners.seen(name) if number in wave)

    with ExitStack() as ends:
        killed, hung, _ = (runners.start(name, ends) for name in ("a", "b", "c"))
        wait_until(each_has_its_share, PATIENCE_SECONDS, "each has its share")
        publish(WAVE)  # under way when the runners are lost
        killed.kill()
        os.kill(hung.pid, signal.SIGSTOP)
        wave = publish(WAVE)
        wait_until(lambda: wave <= runners.processed("c"), PATIENCE_SECONDS, "one does it all")
        os.kill(hung.pid, signal.SIGCONT)
        formed.kill(2)
        publish(WAVE)
        assert not wait(sent, PATIENCE_SECONDS).not_done

        everything = set(range(len(sent)))
        wait_until(lambda: runners.processed(*"abc") == everything, PATIENCE_SECONDS, "all is processed")
    assert [future.exception() for future in sent if future.exception()] == []
    first = {(key, number): None for _, key, number in runners.seen(*"abc")}  # without repeats
    assert [number for key in KEYS for one, number in first if one == key] == [
        number for key in range(len(KEYS)) for number in range(key, len(sent), len(KEYS))
    ]


@pytest.mark.slow
def test_a_runner_that_was_stopped_begins_nothing_stale(formed: Cluster, slices: Slices) -> None:
    """Another one has handled its buffered message, and a later one, meanwhile."""
    for body in ("old", "later"):
        slices.publish("key", body).result()
    argv = [sys.executable, "-c", STOPS_WITH_A_BUFFERED_MESSAGE, slices.name.partition(".")[2]]
    with (
        subprocess.Popen(argv, env=formed.told() | SOON_MISSED, stdout=subprocess.PIPE) as stopped,
        ExitStack() as ends,
    ):
        ends.callback(stopped.kill)
        wait_until(lambda: os.waitid(os.P_PID, stopped.pid, os.WSTOPPED | os.WNOHANG), PATIENCE_SECONDS, "it stops")
        with slices.consume("other") as other:
            for _ in range(2):
                other.get(PATIENCE_SECONDS).ack()
        slices.publish("key", "new").result()
        stopped.send_signal(signal.SIGCONT)
        assert stopped.communicate(timeout=PATIENCE_SECONDS)[0] == b"new\n"


def test_runners_meet_on_the_servers_that_were_given(formed: Cluster, slices: Slices) -> None:
    """Else they would not know of each other, and the first would keep all slices."""
    with slices.consume("a"), Bus("b", BusSettings(formed.servers())) as bus:
        wait_until(lambda: "a" in {peer.name for peer in bus.peers()}, PATIENCE_SECONDS, "the runner is on the bus")


def test_the_number_of_slices_cannot_change(formed: Cluster, slices: Slices) -> None:
    """Keys would move, and their order be lost; the same number is declared as often as you like."""
    servers, name = formed.servers(user="app1", secret="application"), slices.name.partition(".")[2]
    slices.declare()
    for number in (5, 7):
        with pytest.raises(ConfigurationError, match="another number of slices"):
            Slices(name, number, servers, BusSettings(servers)).declare()


def test_a_message_that_failed_holds_back_those_behind_it(formed: Cluster, slices: Slices) -> None:
    """Until the caller has decided; other keys go on."""
    key = KEYS[0]
    with formed.channel(1) as channel:
        channel.exchange_delete(slices.exchange)
    first, second = slices.publish(key, "1"), slices.publish(key, "2")
    assert first.exception(PATIENCE_SECONDS) is not None
    assert isinstance(second.exception(PATIENCE_SECONDS), KeyStopped)
    slices.declare()
    assert slices.publish(KEYS[1], "1").exception(PATIENCE_SECONDS) is None
    assert isinstance(slices.publish(key, "1").exception(PATIENCE_SECONDS), KeyStopped)
    slices.resume(key)
    assert slices.publish(key, "1").exception(PATIENCE_SECONDS) is None


def test_a_runner_that_closes_passes_its_slices_on_in_order(slices: Slices) -> None:
    """The one that waits continues with the message that the first one had taken and not processed."""
    sent = [slices.publish("key", str(number)) for number in range(20)]
    seen = []
    with slices.consume("a") as first:
        for _ in range(5):
            delivery = first.get(PATIENCE_SECONDS)
            seen.append(delivery.body)
            delivery.ack()
        with slices.consume("b") as second:
            wait_until(lambda: second.server, PATIENCE_SECONDS, "it is connected")
            wait(sent, PATIENCE_SECONDS)
            first.close()
            while len(seen) < len(sent):
                delivery = second.get(PATIENCE_SECONDS)
                seen.append(delivery.body)
                delivery.ack()
    assert seen == [str(number).encode() for number in range(20)]


@pytest.mark.ci
def test_an_operator_sees_each_slice(formed: Cluster, slices: Slices) -> None:
    """`rmqcluster slices show`: what waits there, and whose it is; a slice without a runner makes the command fail."""

    def shown() -> tuple[int, list[str]]:
        argv = [sys.executable, "-m", "rmqcluster", "slices", "show", slices.name]
        done = subprocess.run(argv, env=formed.told(), capture_output=True, text=True, timeout=60, check=False)
        return done.returncode, done.stdout.splitlines()

    slices.publish(KEYS[0], "1").result(PATIENCE_SECONDS)
    code, rows = shown()
    assert (code, len(rows), sum("1 waiting  no runner" in row for row in rows)) == (1, 6, 1)
    with slices.consume("a") as runner:
        runner.get(PATIENCE_SECONDS).ack()
        wait_until(
            lambda: shown() == (0, [f"{queue}  0 waiting  a" for queue in slices.queues]),
            PATIENCE_SECONDS,
            "all are done",
        )
