"""`Slices`: lets many processes share a load of messages, while those with the same key are handled in order.

The keys are hashed to a fixed number of *slices*, each a queue with a single active consumer. The consuming processes
are the *runners*. Every runner subscribes to all slices, so the broker switches to the next runner as soon as it loses
one. Runners find each other on the bus. Those that see the same runners compute the same *owner* for each slice, which
is the runner that should consume it.

To keep the order while publishing, only one message of a key is in flight at a time. The others wait in that key's
*line*.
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
from rmqcluster.client.delivery import GIVE_UP, MOVED, Delivery
from rmqcluster.client.errors import Closed, Full, KeyStopped, Unsent
from rmqcluster.client.lifecycle import PublishFuture, on_fork, untrack
from rmqcluster.client.presence import Peer
from rmqcluster.client.publisher import TIMEOUT_SECONDS, Publisher, Receipt, identified, settle
from rmqcluster.client.refusals import as_text
from rmqcluster.client.servers import BusSettings, Servers, configured, configured_bus
from rmqcluster.client.topology import messages_in, suppress_missing, through_any
from rmqcluster.client.unread import UnreadFailures
from rmqcluster.errors import ConfigurationError

SLICES_MAX = 100
TICK_SECONDS = 0.1  # how often the deadlines of waiting messages are checked
DEAD = "dead"  # the routing key of dead letters, and the end of their queue's name


def slice_of(key: str, count: int) -> int:
    """Return the number of a key's slice. The result must be the same on every machine and in every release."""
    return int(sha256(key.encode()).hexdigest()[:8], 16) % count


@lru_cache(maxsize=16)  # A runner calls this for every message.
def owners(slice_queues: tuple[str, ...], runners: tuple[str, ...]) -> Mapping[str, str]:
    """Assign each slice to a runner, and return the runner for each slice's queue.

    This is rendezvous hashing with a cap: every process computes the same result, no runner gets more than its share,
    and few slices move when a runner joins.
    """
    slice_counts = dict.fromkeys(runners, 0)
    share = -(-len(slice_queues) // max(1, len(slice_counts)))  # rounded up
    owner_of = {}
    for queue in slice_queues:
        candidates = [runner for runner, count in slice_counts.items() if count < share]
        owner_of[queue] = max(candidates, key=lambda runner: sha256(f"{runner} {queue}".encode()).digest())
        slice_counts[owner_of[queue]] += 1
    return owner_of


@dataclass(frozen=True, slots=True)
class _Message:
    """A message that is in flight, or waits in the line of its key."""

    key: str
    slice: str  # the slice's number, which is the routing key
    body: bytes | str
    properties: pika.BasicProperties
    ends_at: float
    outcome: "Future[Receipt]"


class Slices:
    """Spreads messages over several queues by key, so that those with the same key are handled in order.

    The queues are the *slices*, and the processes that consume them are the *runners*. Some process has to call
    `declare` once. All methods may be called from any thread.
    """

    def __init__(
        self,
        name: str,
        count: int,
        servers: Servers | None = None,
        bus: BusSettings | None = None,
        in_flight: int = 1000,
    ) -> None:
        """Describe the slices. This neither connects nor declares anything.

        - `name` names the exchange and the queues. The account's name is put in front of it.
        - `count` is the number of slices, from 1 to 100. It cannot change once they are declared.
        - `servers` defaults to `configured()`.
        - `bus` is where the runners find each other. The default is the bus on `servers` if those are given, and
          otherwise `configured_bus()`.
        - `in_flight` is how many messages may be unconfirmed. Beyond that, `publish` blocks.
        """
        if not 0 < count <= SLICES_MAX:
            raise ConfigurationError(f"{count} slices are not possible; give 1 to {SLICES_MAX}")
        self._servers = servers or configured()
        self._bus = bus or (configured_bus() if servers is None else BusSettings(servers))
        self.name = f"{self._servers.listed[0].user}.{name}"
        self.count = count
        self.exchange = f"{self.name}.slices"
        self.queues = tuple(self._queue(number) for number in range(count))
        self.dead = f"{self.exchange}.{DEAD}"  # the queue for messages that were given up, or failed too often
        self._in_flight = in_flight
        self._closed = False
        self._stopped: set[str] = set()  # the keys that have had a failed publish, until `resume`
        self._reset()
        on_fork(self._reset)

    def _reset(self) -> None:
        """Set up the state that belongs to one process. A forked child calls this again, to start afresh."""
        self._room = threading.Semaphore(self._in_flight)  # each message takes one unit, until it has an outcome
        self._unread = UnreadFailures(self.name)
        self._is_over = threading.Event()  # ends the thread that watches the deadlines
        self._lock = threading.Lock()  # guards the two attributes below, `_stopped` and `_closed`
        self._lines: dict[str, deque[_Message]] = {}  # each key's unconfirmed messages; only the first is in flight
        self._publisher: Publisher | None = None

    def _queue(self, number: int) -> str:
        return f"{self.name}.slice.{number:02}"

    def declare(self) -> None:
        """Declare the exchange and the queues. Raises ConfigurationError if they exist with another count."""

        def declare_all(channel: BlockingChannel) -> None:
            quorum = {"x-queue-type": "quorum"}
            dead_lettering = {"x-dead-letter-exchange": self.exchange, "x-dead-letter-routing-key": DEAD}
            channel.exchange_declare(self.exchange, "direct", durable=True)
            channel.queue_declare(self.dead, durable=True, arguments=quorum)
            bind(channel, self.dead, self.exchange, DEAD)
            # Slice 0 is declared last, so its existence proves that all others exist.
            for number in reversed(range(self.count)):
                arguments = {**quorum, **dead_lettering, "x-single-active-consumer": True}
                channel.queue_declare(self.queues[number], durable=True, arguments=arguments)
                bind(channel, self.queues[number], self.exchange, str(number))

        has_first, has_last, has_more = (self._exists(number) for number in (0, self.count - 1, self.count))
        if has_more or (has_first and not has_last):
            raise ConfigurationError(f"{self.name} has another number of slices than {self.count}, which cannot change")
        through_any(self._servers, declare_all, f"the slices of {self.name} cannot be declared")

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
        """Publish a message after all earlier ones with this key, and return a future as `Publisher.publish` does.

        If a message is not confirmed, the later ones with its key fail with `KeyStopped` until `resume` is called. Only
        the caller knows whether they may overtake it.

        Raises `Full` if `in_flight` messages stay unconfirmed for `timeout` seconds, and `Closed` after `close`.
        """
        ends_at = time.monotonic() + timeout
        number = str(slice_of(key, self.count))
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
            message = _Message(key, number, body, properties, ends_at, PublishFuture(self._unread))
            is_stopped = key in self._stopped
            is_first = key not in self._lines
            if not is_stopped:
                self._lines.setdefault(key, deque()).append(message)
        if is_stopped:
            self._end(message, KeyStopped(f"an earlier message with the key {key!r} was not confirmed"))
        elif is_first:
            self._send(self._publisher, message)
        return message.outcome

    def _send(self, publisher: Publisher, message: _Message) -> None:
        """Publish the first message of a line. This never blocks, because the publisher has the same `in_flight`."""
        seconds = max(0.0, message.ends_at - time.monotonic())
        try:
            future = publisher.publish(self.exchange, message.slice, message.body, message.properties, timeout=seconds)
        except (Closed, Full, ValueError) as error:
            self._advance(publisher, message, error)
            return
        untrack(future)  # At exit, the process waits for `message.outcome`, and need not wait for this future too.
        future.add_done_callback(lambda done: self._advance(publisher, message, done.exception() or done.result()))

    def _advance(self, publisher: Publisher, message: _Message, outcome: Receipt | BaseException) -> None:
        """Give the first message of a line its outcome.

        If it was confirmed, send the next one. Otherwise stop the key, and fail the rest of the line with `KeyStopped`.
        """
        is_confirmed = isinstance(outcome, Receipt)
        with self._lock:
            line = self._lines[message.key]
            line.popleft()
            if not is_confirmed:
                self._stopped.add(message.key)
            if not is_confirmed or not line:
                del self._lines[message.key]
            following = line[0] if is_confirmed and line else None
        self._end(message, outcome)
        if following is not None:
            self._send(publisher, following)
            return
        for waiting_message in line:
            self._end(waiting_message, KeyStopped(f"an earlier message with the key {message.key!r} was not confirmed"))

    def _watch_deadlines(self) -> None:
        """Fail each message that times out while it waits in line, and all behind it. This has a thread of its own."""
        while not self._is_over.wait(TICK_SECONDS):
            now = time.monotonic()
            with self._lock:
                expired_tails = [removed for line in self._lines.values() if (removed := _cut_late(line, now))]
                self._stopped.update(messages[0].key for messages in expired_tails)
            for first, *behind in expired_tails:
                message_id = as_text(first.properties.message_id)
                self._end(first, Unsent(message_id, "others with its key were not confirmed in time"))
                for message in behind:
                    self._end(message, KeyStopped(f"an earlier message with the key {first.key!r} was not confirmed"))

    def _end(self, message: _Message, outcome: Receipt | BaseException) -> None:
        self._room.release()
        settle(message.outcome, outcome)

    def resume(self, key: str) -> None:
        """Allow publishing with this key again, after a failed publish has stopped it (`KeyStopped`)."""
        self._stopped.discard(key)

    def dead_letters(self) -> DeadLetters:
        """Return the `DeadLetters` of all slices, which hold the messages that runners have given up.

        A requeued message is handled after the later messages of its key.
        """
        return DeadLetters(self.queues, self._servers, name=self.dead)

    def consume(self, runner: str | None = None, *, window: int = 0) -> "Runner":
        """Join as a runner, and return a `Consumer` that receives this runner's share of the slices.

        `runner` is its name, which should stay the same across restarts. The default is the host name. Unless it is
        given a `backoff`, this consumer's `run` retries a failing message for ever. `window` is as in `Consumer`.
        """
        return Runner(self, self._servers, self._bus, runner, window)

    def close(self, timeout: float = TIMEOUT_SECONDS) -> None:
        """Stop accepting messages, and wait up to `timeout` seconds for those that are unconfirmed or not yet sent.

        It raises an unread failure, as `Publisher.close` does. A consumer that `consume` has returned has to be closed
        separately.
        """
        ends_at = time.monotonic() + timeout
        with self._lock:
            self._closed = True
        for _ in range(self._in_flight):  # Once all the room has been acquired, no message is pending.
            self._room.acquire(timeout=max(0.0, ends_at - time.monotonic()))
        self._unread.expire()
        if self._publisher is not None:
            self._publisher.close(max(0.1, ends_at - time.monotonic()))
        self._room.release(self._in_flight)  # Wake the threads that wait in `publish`, so that they raise `Closed`.
        self._is_over.set()
        self._unread.report()


def _cut_late(line: deque[_Message], now: float) -> list[_Message]:
    """Remove and return the first waiting message of a line that has timed out, and all messages behind it.

    The head of the line is skipped, because it is in flight and the publisher watches its deadline.
    """
    first_late = next((index for index, message in enumerate(line) if index and message.ends_at <= now), len(line))
    return [line.pop() for _ in range(len(line) - first_late)][::-1]


@dataclass(frozen=True, slots=True)
class Slice:
    """The state of one slice, as `look_at` reports it.

    `owner` is the runner to which it is assigned, which may not have taken it over yet. It is "" if there is no runner.
    """

    queue: str
    messages: int
    owner: str


def look_at(name: str, servers: Servers, peers: Iterable[Peer]) -> list[Slice]:
    """Return the backlog and owner of each slice of `name`, or an empty list if there are no such slices.

    `name` includes the account's prefix. `peers` are the instances on the bus, among which are the runners.
    """
    message_counts: list[int] = []

    def count(channel: BlockingChannel) -> None:
        message_counts.clear()
        with suppress_missing():
            while len(message_counts) < SLICES_MAX:
                declared = channel.queue_declare(f"{name}.slice.{len(message_counts):02}", passive=True)
                message_counts.append(declared.method.message_count)

    through_any(servers, count, f"the slices of {name} cannot be counted")
    queues = tuple(f"{name}.slice.{number:02}" for number in range(len(message_counts)))
    runners = tuple(runners_of(name, peers).values())
    owner_of: Mapping[str, str] = owners(queues, runners) if runners else {}
    return [
        Slice(queue, messages, owner_of.get(queue, "")) for queue, messages in zip(queues, message_counts, strict=True)
    ]


def capability(name: str) -> str:
    """Return the capability by which the runners of these slices recognise each other on the bus."""
    return f"slices {name}"


def runners_of(name: str, peers: Iterable[Peer]) -> dict[str, str]:
    """Return a unique name for each runner of these slices, by instance id.

    It is the peer's name, followed by a number if an earlier runner has the same one. Every process computes the same
    names.
    """
    runner_names: dict[str, str] = {}
    for peer in sorted(peers, key=lambda peer: peer.instance):
        if capability(name) in peer.capabilities:
            namesakes = sum(1 for other in runner_names.values() if other.partition(" ")[0] == peer.name)
            runner_names[peer.instance] = f"{peer.name} {namesakes + 1}" if namesakes else peer.name
    return runner_names


class Runner(Consumer):
    """A consumer that handles its share of the slices, and takes over those of a runner that is lost.

    It holds one message of each slice at a time. After it has acknowledged a message of a slice that belongs to another
    runner, it lets that runner go first.

    By default `run` retries a failing message for ever, because giving it up would let later messages of its key
    overtake it. `reject` without `requeue` acts as `dead_letter` does.
    """

    _backoff = Backoff(retries=None)

    def __init__(self, slices: Slices, servers: Servers, settings: BusSettings, name: str | None, window: int) -> None:
        self._slices_name = slices.name
        self._dead = slices.dead
        self._bus = Bus(name, settings, capabilities=(capability(slices.name),))
        super().__init__(slices.queues, servers, prefetch=1, window=window, name=f"runner {self._bus.me.name}")

    def _dead_letter_route(self, queue_name: str) -> tuple[str, str]:
        """Return the shared dead-letter queue. The original is acknowledged, as a reject would send it there twice."""
        return self._dead, MOVED

    def _settle(self, delivery: Delivery, settlement: str) -> None:
        """Settle a message. A rejected one is dead-lettered here, because the broker would await no confirm for it."""
        if settlement == GIVE_UP:
            self._dead_letter(delivery, "rejected")
        else:
            super()._settle(delivery, settlement)

    def _steps_back(self, queue_name: str) -> bool:
        """Tell whether this slice belongs to another runner. While the bus is disconnected, keep every slice."""
        runners = runners_of(self._slices_name, self._bus.peers())
        own_name = runners[self._bus.me.instance]
        return self._bus.is_connected and owners(self._queues, tuple(runners.values()))[queue_name] != own_name

    def close(self, timeout: float = CLOSE_SECONDS) -> None:
        super().close(timeout)
        self._bus.close()
