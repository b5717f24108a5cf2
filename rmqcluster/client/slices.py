"""Messages with the same key are processed in their order, one at a time, by one of many runners.

The keys are dealt to a fixed number of slices, each a queue with a single active consumer. Every runner subscribes to
all of them, so that the next one takes over as soon as the broker misses one.
"""

import threading
import time
from collections import deque
from collections.abc import Iterable, Mapping
from concurrent.futures import Future
from dataclasses import dataclass
from functools import lru_cache
from hashlib import sha256

import pika
from pika.adapters.blocking_connection import BlockingChannel

from rmqcluster.client.backoff import Backoff
from rmqcluster.client.bindings import bind
from rmqcluster.client.bus import Bus
from rmqcluster.client.consumer import CLOSE_SECONDS, Consumer
from rmqcluster.client.dead_letters import DeadLetters
from rmqcluster.client.delivery import MOVED
from rmqcluster.client.errors import Closed, Full, KeyStopped, Unsent
from rmqcluster.client.lifecycle import PublishFuture, on_fork, untrack
from rmqcluster.client.presence import Peer
from rmqcluster.client.publisher import TIMEOUT_SECONDS, Publisher, Receipt, identified, settle
from rmqcluster.client.servers import BusSettings, Servers, configured, configured_bus
from rmqcluster.client.topology import messages_in, suppress_missing, through_any
from rmqcluster.errors import ConfigurationError

SLICES_MAX = 100
TICK_SECONDS = 0.1
DEAD = "dead"


def slice_of(key: str, count: int) -> int:
    """Stable for ever, on every machine."""
    return int(sha256(key.encode()).hexdigest()[:8], 16) % count


@lru_cache(maxsize=16)  # asked for every message
def owners(slice_queues: tuple[str, ...], runners: tuple[str, ...]) -> Mapping[str, str]:
    """Whose each slice is: everybody finds the same, nobody has more than a share, and few move when one comes."""
    room = dict.fromkeys(runners, 0)
    share = -(-len(slice_queues) // max(1, len(room)))
    found = {}
    for name in slice_queues:
        able = [runner for runner, taken in room.items() if taken < share]
        found[name] = max(able, key=lambda runner: sha256(f"{runner} {name}".encode()).digest())
        room[found[name]] += 1
    return found


@dataclass(frozen=True, slots=True)
class _Message:
    key: str
    slice: str  # its number
    body: bytes | str
    properties: pika.BasicProperties
    ends_at: float
    outcome: "Future[Receipt]"


class Slices:
    """`count` slices under a `name` of this account. The count is given once: another one is refused later.

    `declare` has to be called once, by anybody. All methods may be called from any thread. Runners meet on the
    `bus`, by default that of the same servers.
    """

    def __init__(
        self,
        name: str,
        count: int,
        servers: Servers | None = None,
        bus: BusSettings | None = None,
        in_flight: int = 1000,
    ) -> None:
        if not 0 < count <= SLICES_MAX:
            raise ConfigurationError(f"{count} slices are not possible; give 1 to {SLICES_MAX}")
        self._servers = servers or configured()
        self._bus = bus or (configured_bus() if servers is None else BusSettings(servers))
        self.name, self.count = f"{self._servers.listed[0].user}.{name}", count
        self.exchange = f"{self.name}.slices"
        self.queues = tuple(self._queue(number) for number in range(count))
        self.dead = f"{self.exchange}.{DEAD}"  # messages that were given up, or failed too often
        self._in_flight, self._closed = in_flight, False
        self._stopped: set[str] = set()
        self._reset()
        on_fork(self._reset)

    def _reset(self) -> None:
        """What a forked child must not share with its parent."""
        self._room, self._is_over = threading.Semaphore(self._in_flight), threading.Event()
        self._lock = threading.Lock()  # guards the two below, `_stopped` and `_closed`
        self._lines: dict[str, deque[_Message]] = {}  # by key: the first one is under way
        self._publisher: Publisher | None = None

    def _queue(self, number: int) -> str:
        return f"{self.name}.slice.{number:02}"

    def declare(self) -> None:
        """Declare the exchange and the queues. Raises ConfigurationError if they exist with another count."""

        def all_of_them(channel: BlockingChannel) -> None:
            quorum = {"x-queue-type": "quorum"}
            given_up = {"x-dead-letter-exchange": self.exchange, "x-dead-letter-routing-key": DEAD}
            channel.exchange_declare(self.exchange, "direct", durable=True)
            channel.queue_declare(self.dead, durable=True, arguments=quorum)
            bind(channel, self.dead, self.exchange, DEAD)
            for number in reversed(range(self.count)):  # so that the first one stands for all
                arguments = {**quorum, **given_up, "x-single-active-consumer": True}
                channel.queue_declare(self.queues[number], durable=True, arguments=arguments)
                bind(channel, self.queues[number], self.exchange, str(number))

        has_first, has_last, has_more = (self._exists(number) for number in (0, self.count - 1, self.count))
        if has_more or (has_first and not has_last):
            raise ConfigurationError(f"{self.name} has another number of slices than {self.count}, which cannot change")
        through_any(self._servers, all_of_them, f"the slices of {self.name} cannot be declared")

    def _exists(self, number: int) -> bool:
        return messages_in(self._servers, self._queue(number)) is not None

    def publish(
        self,
        key: str,
        body: bytes | str,
        properties: pika.BasicProperties | None = None,
        *,
        timeout: float = TIMEOUT_SECONDS,
    ) -> "Future[Receipt]":
        """As `Publisher.publish`, behind all earlier messages with this key.

        When one of them is not confirmed in the end, those behind it raise `KeyStopped` until `resume`: only the caller
        knows whether they may go first. Raises `Full` when there was no room within `timeout`.
        """
        ends_at, number = time.monotonic() + timeout, str(slice_of(key, self.count))
        properties = identified(properties)
        if not self._room.acquire(timeout=timeout):
            raise Full(f"no room within {timeout:g} s: too many messages wait for their confirm")
        with self._lock:
            if self._closed:
                self._room.release()
                raise Closed("these slices are closed")
            if self._publisher is None:
                self._publisher = Publisher(self._servers, in_flight=self._in_flight, name=self.name)
                threading.Thread(target=self._watch_deadlines, name=f"rmqcluster {self.name}", daemon=True).start()
            message = _Message(key, number, body, properties, ends_at, PublishFuture())
            is_stopped, is_first = key in self._stopped, key not in self._lines
            if not is_stopped:
                self._lines.setdefault(key, deque()).append(message)
        if is_stopped:
            self._end(message, KeyStopped(f"an earlier message with the key {key!r} was not confirmed"))
        elif is_first:
            self._send(self._publisher, message)
        return message.outcome

    def _send(self, publisher: Publisher, message: _Message) -> None:
        """Never blocks: the publisher has as much room as there is here."""
        seconds = max(0.0, message.ends_at - time.monotonic())
        try:
            sent = publisher.publish(self.exchange, message.slice, message.body, message.properties, timeout=seconds)
        except (Closed, Full, ValueError) as error:
            self._advance(publisher, message, error)
            return
        untrack(sent)
        sent.add_done_callback(lambda done: self._advance(publisher, message, done.exception() or done.result()))

    def _advance(self, publisher: Publisher, message: _Message, outcome: Receipt | BaseException) -> None:
        """The next one of this key is sent, or none of them."""
        is_sent = isinstance(outcome, Receipt)
        with self._lock:
            line = self._lines[message.key]
            line.popleft()
            if not is_sent:
                self._stopped.add(message.key)
            if not is_sent or not line:
                del self._lines[message.key]
            following = line[0] if is_sent and line else None
        self._end(message, outcome)
        if following is not None:
            self._send(publisher, following)
            return
        for behind in line:
            self._end(behind, KeyStopped(f"an earlier message with the key {message.key!r} was not confirmed"))

    def _watch_deadlines(self) -> None:
        """Those that wait behind others have deadlines of their own."""
        while not self._is_over.wait(TICK_SECONDS):
            now = time.monotonic()
            with self._lock:
                late = [found for line in self._lines.values() if (found := _cut_late(line, now))]
                self._stopped.update(found[0].key for found in late)
            for first, *behind in late:
                self._end(first, Unsent(first.properties.message_id, "others with its key were not confirmed in time"))
                for message in behind:
                    self._end(message, KeyStopped(f"an earlier message with the key {first.key!r} was not confirmed"))

    def _end(self, message: _Message, outcome: Receipt | BaseException) -> None:
        self._room.release()
        settle(message.outcome, outcome)

    def resume(self, key: str) -> None:
        """Messages with this key may be published again."""
        self._stopped.discard(key)

    def dead_letters(self) -> DeadLetters:
        """What runners gave up. A requeued message comes after the later ones of its key."""
        return DeadLetters(self.queues, self._servers, name=self.dead)

    def consume(self, runner: str | None = None) -> "Runner":
        """Join as a runner, which consumes a share of the slices. Keep the name `runner` the same across restarts."""
        return Runner(self, self._servers, self._bus, runner)

    def close(self, timeout: float = TIMEOUT_SECONDS) -> None:
        """Stop accepting messages, and wait for those that are unconfirmed or not yet sent."""
        ends_at = time.monotonic() + timeout
        with self._lock:
            self._closed = True
        for _ in range(self._in_flight):  # all the room is free once nothing is under way
            self._room.acquire(timeout=max(0.0, ends_at - time.monotonic()))
        if self._publisher is not None:
            self._publisher.close(max(0.1, ends_at - time.monotonic()))
        self._room.release(self._in_flight)  # a thread that waits for room learns that it is closed
        self._is_over.set()


def _cut_late(line: deque[_Message], now: float) -> list[_Message]:
    """Take out the first that waits behind another and whose time is over, with all behind it."""
    late = next((place for place, message in enumerate(line) if place and message.ends_at <= now), len(line))
    return [line.pop() for _ in range(len(line) - late)][::-1]


@dataclass(frozen=True, slots=True)
class Slice:
    """What is known of one from outside; its owner is "" while there is no runner."""

    queue: str
    messages: int
    owner: str


def look_at(name: str, servers: Servers, peers: Iterable[Peer]) -> list[Slice]:
    """The slices of that name, which begins with its account; none when there are none."""
    found: list[int] = []

    def count(channel: BlockingChannel) -> None:
        found.clear()
        with suppress_missing():
            while len(found) < SLICES_MAX:
                declared = channel.queue_declare(f"{name}.slice.{len(found):02}", passive=True)
                found.append(declared.method.message_count)

    through_any(servers, count, f"the slices of {name} cannot be counted")
    queues = tuple(f"{name}.slice.{number:02}" for number in range(len(found)))
    runners = tuple(runners_of(name, peers).values())
    of_each: Mapping[str, str] = owners(queues, runners) if runners else {}
    return [Slice(queue, messages, of_each.get(queue, "")) for queue, messages in zip(queues, found, strict=True)]


def capability(name: str) -> str:
    """What its runners say on the bus."""
    return f"slices {name}"


def runners_of(name: str, peers: Iterable[Peer]) -> dict[str, str]:
    """What everybody calls each runner, by instance: its name, and a number where several have the same one."""
    found: dict[str, str] = {}
    for peer in sorted(peers, key=lambda peer: peer.instance):
        if capability(name) in peer.capabilities:
            alike = sum(1 for other in found.values() if other.partition(" ")[0] == peer.name)
            found[peer.instance] = f"{peer.name} {alike + 1}" if alike else peer.name
    return found


class Runner(Consumer):
    """A consumer of the slices that are this runner's. Those of a runner that is lost come to the others.

    One message of a slice is out at a time. After it, a slice that belongs to another runner is left to that one.
    By default `run` retries a failing message for ever: giving it up would let later ones of its key overtake it.
    """

    _backoff = Backoff(retries=None)

    def __init__(self, slices: Slices, servers: Servers, settings: BusSettings, name: str | None) -> None:
        self._slices_name, self._dead = slices.name, slices.dead
        self._bus = Bus(name, settings, capabilities=(capability(slices.name),))
        super().__init__(slices.queues, servers, prefetch=1, name=f"runner {self._bus.me.name}")

    def _dead_letter_route(self, queue_name: str) -> tuple[str, str]:
        return self._dead, MOVED

    def _steps_back(self, queue_name: str) -> bool:
        runners = runners_of(self._slices_name, self._bus.peers())
        mine = runners[self._bus.me.instance]
        return self._bus.is_connected and owners(self._queues, tuple(runners.values()))[queue_name] != mine

    def close(self, timeout: float = CLOSE_SECONDS) -> None:
        super().close(timeout)
        self._bus.close()
