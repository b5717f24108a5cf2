"""How soon instances hear of a change, slices move when their runner is killed, and how much a federation adds."""

import subprocess
import sys
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import Future, wait
from contextlib import ExitStack, contextmanager
from threading import Thread

from bench.client import Speed, declare
from bench.rivals import Cluster, Say, laid_out, until
from bench.table import Row, middle, spread
from rmqcluster.client import Bus, BusSettings, Federation, Publisher, Receipt, Servers, Slices

INSTANCES = 20
CHANGES = 20  # in each round
SLICES = 6
QUEUE = "bench.jobs"
PUBLISH_SECONDS = 4.0
IN_FLIGHT = 300
HEARD_SECONDS, TAKEN_SECONDS, FEDERATION_RATIO = 0.1, 3.0, 2.5
INSTANCE = """
import sys, time
from threading import Event
from rmqcluster.client import Bus

with Bus(sys.argv[1]) as bus:
    bus.watch("price", lambda: print(time.monotonic(), flush=True))
    Event().wait()
"""
RUNNER = """
import sys, time
from rmqcluster.client import Slices

with Slices("bench", int(sys.argv[2])).consume(sys.argv[1]) as runner:
    for delivery in runner:
        print(time.monotonic(), delivery.queue[-2:], flush=True)
        delivery.ack()
"""


def measure(rounds: int, say: Say) -> list[Row]:
    """The rows of the report."""
    with laid_out() as cluster:
        cluster.form_supervised()
        heard = _changes(cluster, rounds, say)
        taken = [_takeover(cluster, say) for _ in range(rounds)]
    late = sorted(heard)[int(0.99 * len(heard))]
    return [
        Row(f"a change on the bus reaches another instance, 99th percentile of {len(heard)}",
            f"{1000 * late:.0f} ms (median {1000 * middle(heard):.0f})", "-", "-",
            f"≤ {1000 * HEARD_SECONDS:.0f} ms", late <= HEARD_SECONDS),
        Row("SIGKILL of a runner until others work on all its slices", spread(taken), "-", "-",
            f"≤ {TAKEN_SECONDS:g} s", max(taken) <= TAKEN_SECONDS),
        *_federation(rounds, say),
    ]  # fmt: skip


@contextmanager
def _processes(
    code: str, names: Sequence[str], cluster: Cluster, *more: str
) -> Iterator[list["subprocess.Popen[str]"]]:
    servers = cluster.servers(*cluster.numbers)
    environment = {
        "PYTHONPATH": ":".join(sys.path),
        "RMQCLUSTER_SERVERS": ",".join(f"amqp://{one.host}:{one.port}" for one in servers),
        "RMQCLUSTER_USER": servers[0].user,
        "RMQCLUSTER_PASSWORD": servers[0].password,
    }
    with ExitStack() as ends:
        found = []
        for name in names:
            argv = [sys.executable, "-c", code, name, *more]
            process = subprocess.Popen(argv, env=environment, stdout=subprocess.PIPE, text=True)
            ends.callback(process.wait)
            ends.callback(process.kill)
            found.append(process)
        yield found


def _changes(cluster: Cluster, rounds: int, say: Say) -> list[float]:
    """Seconds until each of the others heard of each change."""
    names = [f"instance-{number}" for number in range(INSTANCES)]
    settings = BusSettings(Servers(cluster.servers(*cluster.numbers)))
    found = []
    with _processes(INSTANCE, names, cluster) as others, Bus("writer", settings) as bus:
        until(lambda: len(bus.peers()) == INSTANCES + 1, "instances that know each other")
        time.sleep(2)  # what they were told when they came is over
        bus.publish("warm up")
        for turn in range(rounds * CHANGES):
            began = time.monotonic()
            bus.changed("price")
            for other in others:
                assert other.stdout is not None
                heard_at = 0.0
                while heard_at < began:  # an earlier line says that something may have been missed
                    heard_at = float(other.stdout.readline())
                found.append(heard_at - began)
            if turn % CHANGES == 0:
                say(f"a change was heard after {1000 * max(found[-INSTANCES:]):.0f} ms at the latest")
    return found


def _takeover(cluster: Cluster, say: Say) -> float:
    """Seconds from the kill until every slice that was the victim's is worked on."""
    servers = Servers(cluster.servers(*cluster.numbers))
    slices = Slices("bench", SLICES, servers, BusSettings(servers))
    slices.declare()
    with _processes(RUNNER, ["a", "b", "c"], cluster, str(SLICES)) as runners:
        worked = [_Lines(runner) for runner in runners]
        keys = [str(number) for number in range(10 * SLICES)]
        publishing = Thread(target=_publish_all, args=(slices, keys))
        publishing.start()
        until(lambda: all(lines.found for lines in worked), "runners that all have their share")
        time.sleep(2)
        began = time.monotonic()
        victims = {name for at, name in worked[0].found if began - at < 1}
        runners[0].kill()
        until(lambda: victims <= _since(began, worked[1:]).keys(), "slices that are worked on again")
        publishing.join()
    assert victims, "the killed runner had no slice, so there is no takeover to measure"
    took = max(_since(began, worked[1:])[name] for name in victims) - began
    say(f"{len(victims)} slices were worked on again after {took:.2f} s")
    return took


class _Lines:
    """When which slice was worked on, as a runner prints it."""

    def __init__(self, runner: "subprocess.Popen[str]") -> None:
        self.found: list[tuple[float, str]] = []
        Thread(target=self._read, args=(runner.stdout,), daemon=True).start()

    def _read(self, printed: Iterable[str]) -> None:
        for line in printed:
            at, _, name = line.strip().partition(" ")
            self.found.append((float(at), name))


def _since(began: float, worked: Iterable[_Lines]) -> dict[str, float]:
    """The first time of each slice since then."""
    found: dict[str, float] = {}
    for at, name in sorted(one for lines in worked for one in list(lines.found)):
        if at > began:
            found.setdefault(name, at)
    return found


def _publish_all(slices: Slices, keys: Sequence[str]) -> None:
    """For long enough that a takeover falls into it."""
    ends_at = time.monotonic() + 15
    while time.monotonic() < ends_at:
        wait([slices.publish(key, key) for key in keys])
    slices.close()


def _federation(rounds: int, say: Say) -> list[Row]:
    alone, together = list[Speed](), list[Speed]()
    with ExitStack() as ends:
        brokers = [ends.enter_context(laid_out(1)) for _ in range(3)]
        for broker in brokers:
            broker.start_supervised()
        for broker in brokers:
            broker.form_supervised()
            declare(broker.servers(1)[0], QUEUE)
        servers = [broker.servers(1)[0] for broker in brokers]
        for _ in range(rounds):
            with Publisher(Servers(servers[:1]), in_flight=IN_FLIGHT) as publisher:
                alone.append(_rate(publisher.publish))
            with Federation(Servers(servers), in_flight=IN_FLIGHT) as federation:
                until(lambda: all(federation.connected().values()), "three servers")
                together.append(_rate(federation.publish))
            say(f"one broker {alone[-1].per_second:.0f}/s, three {together[-1].per_second:.0f}/s")
    one, three = middle([speed.per_second for speed in alone]), middle([speed.per_second for speed in together])
    cpu, cpu_of_three = (middle([speed.cpu_milliseconds for speed in speeds]) for speeds in (alone, together))
    return [
        Row("confirmed publishes to three independent brokers", f"{three:,.0f}/s", f"one broker: {one:,.0f}/s",
            f"{three / one:.2f}", f"≥ {FEDERATION_RATIO:g}", three >= FEDERATION_RATIO * one),
        Row("CPU time per 1,000 published", f"{cpu_of_three:.0f} ms", f"one broker: {cpu:.0f} ms",
            f"{cpu_of_three / cpu:.2f}", "-", None),
    ]  # fmt: skip


def _rate(publish: Callable[[str, str, bytes], "Future[Receipt]"]) -> Speed:
    began, used, futures = time.monotonic(), time.process_time(), []
    while time.monotonic() < began + PUBLISH_SECONDS:
        futures.append(publish("", QUEUE, b"x" * 1024))
    wait(futures)
    seconds, cpu = time.monotonic() - began, time.process_time() - used
    return Speed(len(futures) / seconds, 1e6 * cpu / len(futures))
