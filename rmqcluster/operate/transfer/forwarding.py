"""Keeps emptying the queues of one virtual host into those of the same names on another broker.

It polls and never stays subscribed, so a queue's own consumers get all of its messages for as long as they are there.
"""

import math
import time
from collections import Counter
from collections.abc import Collection, Mapping
from contextlib import closing, suppress
from dataclasses import dataclass

from pika import spec

from rmqcluster.client.servers import Servers
from rmqcluster.operate.transfer.holding import HeldMessages, may_take
from rmqcluster.operate.transfer.limits import DEFAULT_DELIVERY_LIMIT
from rmqcluster.operate.transfer.link import NoSuchQueue, RawLink, TransferFailed
from rmqcluster.operate.transfer.mover import MovedMessages, Mover, pump
from rmqcluster.operate.transfer.reading import BATCH, QueueReader
from rmqcluster.operate.transfer.room import RoomWatch
from rmqcluster.operate.transfer.writing import ExchangeCheck, QueueWriter

CONNECTION_NAME = "rmqcluster migration"
LOCK_QUEUE = "rmqcluster.migration"  # exclusive, at the source
TURN_MESSAGES = 5 * BATCH  # of one queue; then the others have their turn, and its consumers are counted again
BUSY_SECONDS, IDLE_SECONDS, FAILED_SECONDS, PING_SECONDS = 0.05, 1.0, 10.0, 10.0
REFUSED_SECONDS = 3600.0  # a message that is refused would be again
LASTING = ("refused", "too_large", "shared")  # the codes of such refusals
EMPTY_SECONDS = 60.0  # then a queue is taken for empty: one without a leader says so too
BATCH_DELIVERIES = 3  # with a lower delivery limit, messages go one by one: a batch that fails is returned
SINGLE_MESSAGES = 100  # a turn of those
POLLS_PER_SECOND = 200  # of idle queues


@dataclass(frozen=True, slots=True)
class ForwardedQueue:
    """What forwarding has to know of a queue."""

    max_length: int | None = None
    is_bounded: bool = False  # by a number of messages, or of bytes
    feeds: Collection[str] | None = ()  # the queues that get its dead letters; None: any
    deliveries: int | None = DEFAULT_DELIVERY_LIMIT  # how many returns a message survives at the source; None: any


@dataclass(frozen=True, slots=True)
class Backlog:
    ready: int
    consumers: int


def allowance(route: ForwardedQueue, target: Backlog, is_feeding: bool, full_at: float) -> int:
    """How many messages of a queue without consumers to forward now. Pure.

    `is_feeding`: its dead letters have consumers at the source, or may, as a delay queue's do. They would miss them.
    `full_at`: the length at which the target has refused a message.
    """
    if route.deliveries == 0:  # any interruption would drop what is in hand
        return 0
    if (is_feeding and not target.consumers) or (route.is_bounded and 0 < full_at <= target.ready):
        return 0
    return TURN_MESSAGES if route.max_length is None else max(0, min(TURN_MESSAGES, route.max_length - target.ready))


class Counts:
    """Asks queues themselves, on one channel. Raises TransferFailed for a queue that is absent or down."""

    def __init__(self, link: RawLink) -> None:
        self._link, self._channel = link, 0

    def of(self, queue: str) -> Backlog:
        return self.declare(spec.Queue.Declare(0, queue, passive=True))

    def declare(self, method: spec.Queue.Declare) -> Backlog:
        channel, self._channel = self._channel or self._link.open_channel(), 0  # a refusal closes it
        answer = self._link.call(channel, method)
        self._channel = channel
        return Backlog(answer.message_count, answer.consumer_count)


class Forwarder(Mover):
    """`forwarded` counts by queue. `troubles` has the queues that are down or cannot be forwarded, with why.

    Whoever gives it `held` closes that: refused messages then stay in hand from one forwarder to the next.
    """

    def __init__(
        self,
        source: Servers,
        target: Servers,
        forwarded: Counter[str],
        held: HeldMessages | None = None,
        check: ExchangeCheck | None = None,
        room: RoomWatch | None = None,
    ) -> None:
        super().__init__(source, target, name=CONNECTION_NAME, check=check, room=room)
        self._servers, self._owns_held = source, held is None
        self._held = HeldMessages(CONNECTION_NAME) if held is None else held
        self.forwarded = forwarded
        self.troubles: dict[str, str] = {}
        self._there, self._here = Counts(self._source), Counts(self._target)
        self._writer: QueueWriter | None = None
        self._consumers: dict[str, int | None] = {}  # at the source, when each queue was last asked; None: unknown
        self._full_at: dict[str, int] = {}
        self._due_at: dict[str, float] = {}
        self._busy_at: dict[str, float] = {}
        self._seen_at: dict[str, float] = {}  # when each last had messages at the source
        self._pinged_at = -math.inf

    def __exit__(self, *_: object) -> None:
        self._close_writer()
        if self._owns_held:
            self._held.close()
        self.close()

    def step(self, routes: Mapping[str, ForwardedQueue]) -> float:
        """Serves the queue that is due longest, and returns the seconds until the next is. Raises as a mover does."""
        if time.monotonic() > self._pinged_at + PING_SECONDS:
            self._ping()
            self.troubles = {name: words for name, words in self.troubles.items() if name in routes}
        for name in routes.keys() - self._consumers.keys():
            with suppress(TransferFailed):  # reported when it is served
                self._backlog(name)
        name = min(routes, key=lambda name: self._due_at.get(name, 0.0), default="")
        wait = self._due_at.get(name, 0.0) - time.monotonic() if routes else IDLE_SECONDS
        if wait > 0:
            return min(wait, IDLE_SECONDS)
        try:
            pause = self._serve(name, routes)
            self.troubles.pop(name, None)
        except TransferFailed as error:
            if error.code == "silent" or not (self._source.is_usable and self._target.is_usable):
                raise
            self._close_writer()
            self.troubles[name], pause = str(error), REFUSED_SECONDS if error.code in LASTING else FAILED_SECONDS
        self._due_at[name] = time.monotonic() + pause
        return 0.0

    def _ping(self) -> None:
        """The lock ends with its connection, which is when the source takes back what an earlier forwarder held."""
        lock = spec.Queue.Declare(0, LOCK_QUEUE, exclusive=True, arguments={"x-queue-type": "classic"})
        try:
            self._there.declare(lock)
        except TransferFailed as error:
            if error.code == "locked":
                raise TransferFailed("the source still has the connection of another forwarder", "locked") from error
            raise
        self._target.close_channel(self._target.open_channel())
        self._pinged_at = time.monotonic()

    def _backlog(self, name: str) -> Backlog | None:
        """None if the source no longer has the queue. Raises TransferFailed if it is down."""
        self._consumers[name] = None
        try:
            backlog = self._there.of(name)
        except NoSuchQueue:
            backlog = None
        if backlog and name in self._held:  # a quorum queue counts whoever holds a message as a consumer
            backlog = Backlog(backlog.ready, max(0, backlog.consumers - 1))
        self._consumers[name] = backlog.consumers if backlog else 0
        return backlog

    def _serve(self, name: str, routes: Mapping[str, ForwardedQueue]) -> float:
        """Returns the seconds until it is due again."""
        source, route = self._backlog(name), routes[name]
        idle = max(IDLE_SECONDS, len(routes) / POLLS_PER_SECOND)
        if source is None:
            return FAILED_SECONDS
        self._held.check(name, route.deliveries, is_wanted_there=bool(source.consumers))
        if source.ready or name in self._held:
            self._seen_at[name] = time.monotonic()
        elif time.monotonic() > self._seen_at.setdefault(name, time.monotonic()) + EMPTY_SECONDS:
            self._held.forget(name)
        if name not in self._held and (source.consumers or not source.ready):
            return BUSY_SECONDS if time.monotonic() < self._busy_at.get(name, -math.inf) + idle else idle
        target = self._here.of(name)
        feeds = routes if route.feeds is None else route.feeds
        is_feeding = any(self._consumers[other] != 0 for other in feeds if other in routes)
        limit = allowance(route, target, is_feeding, self._full_at.get(name, math.inf))
        if not limit:
            return idle
        self._check_returns(name, route, target)
        self._move(name, route, limit, target)
        self._busy_at[name] = time.monotonic()
        return 0.0 if source.ready > limit else BUSY_SECONDS

    def _check_returns(self, name: str, route: ForwardedQueue, target: Backlog) -> None:
        returns, is_promising = self._held.returns.get(name, 0), target.ready < self._full_at.get(name, math.inf)
        if name in self._held or route.deliveries is None or may_take(returns, route.deliveries, is_promising):
            return
        words = f"a message has used {returns} of its {route.deliveries} redeliveries at the source, and stays there"
        fix = "make room here" if returns < route.deliveries else "consume it there"
        raise TransferFailed(f"{words}: {fix}, or raise that delivery-limit and run migrate again", "full")

    def _move(self, name: str, route: ForwardedQueue, limit: int, target: Backlog) -> None:
        moved, writer = MovedMessages(), self._writer or self.writer()
        self._writer = writer
        self._full_at.pop(name, None)
        try:
            writer.route_to(name)
            if route.deliveries is None or self._move_singly(name, route.deliveries, limit, writer, moved):
                with closing(QueueReader(self._source, name)) as reader:
                    pump(reader, writer, lambda _: name, limit - moved.messages, 1, moved, None, self._room)
        except TransferFailed as error:
            if error.code == "full":
                self._full_at[name] = target.ready + moved.messages
            elif error.code in LASTING:
                self._full_at[name] = 0  # no length promises more
            raise
        finally:
            self.forwarded[name] += moved.messages
            if route.deliveries is not None and name in self._held:
                self._held.note_risk(name, route.deliveries)

    def _move_singly(self, name: str, deliveries: int, limit: int, writer: QueueWriter, moved: MovedMessages) -> bool:
        """True if batches may follow. Messages that were returned come first, so the rest can afford a return."""
        size = 0
        for _ in range(min(limit, SINGLE_MESSAGES)):
            if self._room is not None:
                self._room.before_batch(min(moved.messages, 1), size)
            if (held := self._held.take(self._servers, name, deliveries)) is None:
                break
            if objection := writer.objection(name, held.message):
                raise objection
            writer.publish(name, held.message)
            if failure := writer.settle()[1]:
                raise failure
            moved.messages, size = moved.messages + 1, len(held.message.body)
            self._held.acknowledge(name)
            if not held.is_redelivered and deliveries >= BATCH_DELIVERIES:
                return True
        return False

    def _close_writer(self) -> None:
        if self._writer is not None:
            self._writer.close()
        self._writer = None
