"""Keeps moving the messages of one virtual host's queues into queues of the same names on another broker.

A migration uses it: the *source* is the old broker, and the *target* is this cluster. The forwarder polls instead of
staying subscribed, and leaves a queue alone while it sees consumers on it at the source. So those consumers keep
getting its messages.

A *return* is a requeue at the source. Each counts towards a quorum queue's delivery limit. So from a queue with such a
limit, messages go one by one until a batch is safe, and a single message that the target refuses is *held*
unacknowledged instead of being returned (`holding.py`).
"""

import heapq
import math
import time
from collections import Counter
from collections.abc import Collection, Mapping
from contextlib import closing, suppress
from dataclasses import dataclass

from pika import spec

from rmqcluster.broker.definitions.traits import DEFAULT_DELIVERY_LIMIT
from rmqcluster.client.servers import Servers
from rmqcluster.operate.transfer.holding import HeldMessages, may_take
from rmqcluster.operate.transfer.link import NoSuchQueue, RawLink, TransferFailed
from rmqcluster.operate.transfer.mover import MovedMessages, Mover, pump
from rmqcluster.operate.transfer.reading import BATCH, QueueReader
from rmqcluster.operate.transfer.room import RoomWatch
from rmqcluster.operate.transfer.writing import ExchangeCheck, QueueWriter

CONNECTION_NAME = "rmqcluster migration"
LOCK_QUEUE = "rmqcluster.migration"  # an exclusive queue at the source, which admits one forwarder at a time
# The most messages to move from one queue in one turn. Then the others have theirs, and its consumers are counted
# again.
TURN_MESSAGES = 5 * BATCH
BUSY_SECONDS = 0.05  # the pause before polling a queue that has recently had messages
IDLE_SECONDS = 1.0  # the pause before polling an idle queue
FAILED_SECONDS = 10.0  # the pause after a failure
PING_SECONDS = 10.0  # between two checks of the lock and the connections
REFUSED_SECONDS = 3600.0  # the pause after a refusal that would only be repeated
LASTING = ("refused", "too_large", "shared")  # the codes of such refusals
EMPTY_SECONDS = 60.0  # A queue must report 0 for this long to count as empty, since one without a leader does too.
# With a lower delivery limit than this, messages go one by one, because a batch that fails is returned as a
# whole.
BATCH_DELIVERIES = 3
SINGLE_MESSAGES = 100  # the most messages to move one by one in one turn
POLLS_PER_SECOND = 200  # the most polls of all idle queues together


@dataclass(frozen=True, slots=True)
class ForwardedQueue:
    """What the forwarder has to know about a queue."""

    max_length: int | None = None  # the most messages that the target's queue may be filled to
    is_bounded: bool = False  # whether its length is limited, by messages or by bytes
    feeds: Collection[str] | None = ()  # the queues that get its dead letters; None if that may be any
    deliveries: int | None = DEFAULT_DELIVERY_LIMIT  # how many returns a message survives at the source; None: no limit


@dataclass(frozen=True, slots=True)
class Backlog:
    """A queue's numbers of ready messages and of consumers."""

    ready: int
    consumers: int


def allowance(route: ForwardedQueue, target: Backlog, is_feeding: bool, full_at: float) -> int:
    """Return how many messages to forward now from a queue that has no consumers at the source. Pure.

    `is_feeding` says that the queue's dead letters have consumers at the source, or may have, as with a delay queue.
    Those consumers would miss the messages, so nothing is forwarded unless the target's queue has a consumer. `full_at`
    is the length at which the target has last refused a message.
    """
    if route.deliveries == 0:  # Any interruption would drop the message that is being moved.
        return 0
    if (is_feeding and not target.consumers) or (route.is_bounded and 0 < full_at <= target.ready):
        return 0
    return TURN_MESSAGES if route.max_length is None else max(0, min(TURN_MESSAGES, route.max_length - target.ready))


class Counts:
    """Asks queues for their backlog by declaring them, on one channel.

    Methods raise TransferFailed for a queue that is absent or down.
    """

    def __init__(self, link: RawLink) -> None:
        self._link = link
        self._channel = 0

    def of(self, queue: str) -> Backlog:
        """Return the backlog of an existing queue."""
        return self.declare(spec.Queue.Declare(0, queue, passive=True))

    def declare(self, method: spec.Queue.Declare) -> Backlog:
        """Send this `queue.declare`, and return the queue's backlog."""
        channel = self._channel or self._link.open_channel()
        self._channel = 0  # A refusal closes the channel, so keep it only after a success.
        answer = self._link.call(channel, method)
        self._channel = channel
        return Backlog(answer.message_count, answer.consumer_count)


class Forwarder(Mover):
    """Forwards one virtual host's queues. Call `step` in a loop.

    `forwarded` counts the messages by queue. `troubles` has the queues that are down or cannot be forwarded, each with
    the reason.

    A caller that passes `held` has to close it. Refused messages then stay held from one forwarder to the next.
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
        self._servers = source
        self._owns_held = held is None
        self._held = HeldMessages(CONNECTION_NAME) if held is None else held
        self.forwarded = forwarded
        self.troubles: dict[str, str] = {}
        self._source_counts = Counts(self._source)
        self._target_counts = Counts(self._target)
        self._writer: QueueWriter | None = None
        # Each queue's consumers at the source when it was last asked; None if that failed.
        self._consumers: dict[str, int | None] = {}
        self._full_at: dict[str, int] = {}  # the length at which the target has refused each queue's message
        self._due_at: dict[str, float] = {}  # when each queue is to be served next
        self._routes: Mapping[str, ForwardedQueue] = {}  # those of the last step
        self._schedule: list[tuple[float, int, str]] = []  # a heap of each route's due time, position and name
        self._busy_at: dict[str, float] = {}  # when each was last forwarded
        self._seen_at: dict[str, float] = {}  # when each last had messages at the source
        self._pinged_at = -math.inf

    def __exit__(self, *_: object) -> None:
        self._close_writer()
        if self._owns_held:
            self._held.close()
        self.close()

    def step(self, routes: Mapping[str, ForwardedQueue]) -> float:
        """Serve the queue that has been due for longest, if any, and return the seconds to wait before the next
        step.

        `routes` has the queues to forward, by name; pass a new mapping when they change. A failure of one queue is
        recorded in `troubles`. One of a whole connection is raised, as by `Mover`.
        """
        if time.monotonic() > self._pinged_at + PING_SECONDS:
            self._ping()
            self.troubles = {name: reason for name, reason in self.troubles.items() if name in routes}
        if routes is not self._routes or len(routes) != len(self._schedule):
            self._follow(routes)
        if not routes:
            return IDLE_SECONDS
        due_at, position, name = self._schedule[0]
        wait_seconds = due_at - time.monotonic()
        if wait_seconds > 0:
            return min(wait_seconds, IDLE_SECONDS)
        try:
            pause = self._serve(name, routes)
            self.troubles.pop(name, None)
        except TransferFailed as error:
            if error.code == "silent" or not (self._source.is_usable and self._target.is_usable):
                raise
            self._close_writer()
            self.troubles[name] = str(error)
            pause = REFUSED_SECONDS if error.code in LASTING else FAILED_SECONDS
        self._due_at[name] = time.monotonic() + pause
        heapq.heapreplace(self._schedule, (self._due_at[name], position, name))
        return 0.0

    def _follow(self, routes: Mapping[str, ForwardedQueue]) -> None:
        """Schedule these queues, and count the consumers of those that are new."""
        for name in routes.keys() - self._consumers.keys():
            with suppress(TransferFailed):  # The failure is reported when that queue is served.
                self._backlog(name)
        self._schedule = sorted((self._due_at.get(name, 0.0), position, name) for position, name in enumerate(routes))
        self._routes = routes

    def _ping(self) -> None:
        """Take or renew the lock at the source, and check that the target still answers.

        The lock ends with its connection, which is also when the source requeues what an earlier forwarder had taken.
        Raises TransferFailed while another forwarder has the lock.
        """
        lock = spec.Queue.Declare(0, LOCK_QUEUE, exclusive=True, arguments={"x-queue-type": "classic"})
        try:
            self._source_counts.declare(lock)
        except TransferFailed as error:
            if error.code == "locked":
                raise TransferFailed("the source still has the connection of another forwarder", "locked") from error
            raise
        self._target.close_channel(self._target.open_channel())
        self._pinged_at = time.monotonic()

    def _backlog(self, name: str) -> Backlog | None:
        """Return the queue's backlog at the source, and remember its consumers. Return None if it no longer exists.

        Raises TransferFailed if the queue is down.
        """
        self._consumers[name] = None
        try:
            backlog = self._source_counts.of(name)
        except NoSuchQueue:
            backlog = None
        if backlog and name in self._held:  # A quorum queue counts us as a consumer while we hold a message.
            backlog = Backlog(backlog.ready, max(0, backlog.consumers - 1))
        self._consumers[name] = backlog.consumers if backlog else 0
        return backlog

    def _serve(self, name: str, routes: Mapping[str, ForwardedQueue]) -> float:
        """Forward what may be forwarded of one queue now, and return the seconds until it is due again."""
        source = self._backlog(name)
        route = routes[name]
        idle_pause = max(IDLE_SECONDS, len(routes) / POLLS_PER_SECOND)
        if source is None:
            return FAILED_SECONDS
        self._held.check(name, route.deliveries, is_wanted_there=bool(source.consumers))
        if source.ready or name in self._held:
            self._seen_at[name] = time.monotonic()
        elif time.monotonic() > self._seen_at.setdefault(name, time.monotonic()) + EMPTY_SECONDS:
            self._held.forget(name)
        if name not in self._held and (source.consumers or not source.ready):
            return BUSY_SECONDS if time.monotonic() < self._busy_at.get(name, -math.inf) + idle_pause else idle_pause
        target = self._target_counts.of(name)
        fed_queues = routes if route.feeds is None else route.feeds
        is_feeding = any(self._consumers[other] != 0 for other in fed_queues if other in routes)
        limit = allowance(route, target, is_feeding, self._full_at.get(name, math.inf))
        if not limit:
            return idle_pause
        self._check_returns(name, route, target)
        self._move(name, route, limit, target)
        self._busy_at[name] = time.monotonic()
        return 0.0 if source.ready > limit else BUSY_SECONDS

    def _check_returns(self, name: str, route: ForwardedQueue, target: Backlog) -> None:
        """Raise TransferFailed if the queue's next message has been returned too often to risk taking it again."""
        returns = self._held.returns.get(name, 0)
        is_promising = target.ready < self._full_at.get(name, math.inf)
        if name in self._held or route.deliveries is None or may_take(returns, route.deliveries, is_promising):
            return
        problem = f"a message has used {returns} of its {route.deliveries} redeliveries at the source, and stays there"
        fix = "make room here" if returns < route.deliveries else "consume it there"
        raise TransferFailed(f"{problem}: {fix}, or raise that delivery-limit and run migrate again", "full")

    def _move(self, name: str, route: ForwardedQueue, limit: int, target: Backlog) -> None:
        """Forward up to `limit` messages of a queue: singly while its delivery limit calls for that, then in
        batches.
        """
        moved = MovedMessages()
        writer = self._writer or self.writer()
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
                self._full_at[name] = 0  # A shorter queue would not make another attempt more promising.
            raise
        finally:
            self.forwarded[name] += moved.messages
            if route.deliveries is not None and name in self._held:
                self._held.note_risk(name, route.deliveries)

    def _move_singly(self, name: str, deliveries: int, limit: int, writer: QueueWriter, moved: MovedMessages) -> bool:
        """Forward messages one by one, and return True once the rest may follow in batches.

        Messages that were returned before come first in the queue. So from the first new one on, all can afford a
        return.
        """
        last_size = 0
        for _ in range(min(limit, SINGLE_MESSAGES)):
            if self._room is not None:
                self._room.before_batch(min(moved.messages, 1), last_size)
            if (held := self._held.take(self._servers, name, deliveries)) is None:
                break
            if objection := writer.objection(name, held.message):
                raise objection
            writer.publish(name, held.message)
            if failure := writer.settle()[1]:
                raise failure
            moved.messages += 1
            last_size = len(held.message.body)
            self._held.acknowledge(name)
            if not held.is_redelivered and deliveries >= BATCH_DELIVERIES:
                return True
        return False

    def _close_writer(self) -> None:
        if self._writer is not None:
            self._writer.close()
        self._writer = None
