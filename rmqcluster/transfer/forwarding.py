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
from rmqcluster.transfer.link import NoSuchQueue, RawLink, TransferFailed
from rmqcluster.transfer.mover import MovedMessages, Mover, pump
from rmqcluster.transfer.reading import BATCH, QueueReader
from rmqcluster.transfer.writing import QueueWriter

CONNECTION_NAME = "rmqcluster migration"
LOCK_QUEUE = "rmqcluster.migration"  # exclusive, at the source
TURN_MESSAGES = 5 * BATCH  # of one queue; then the others have their turn, and its consumers are counted again
BUSY_SECONDS, IDLE_SECONDS, FAILED_SECONDS, PING_SECONDS = 0.05, 1.0, 10.0, 10.0
REFUSED_SECONDS = 3600.0  # a message that is refused would be again, and each return counts towards a delivery limit
POLLS_PER_SECOND = 200  # of idle queues


@dataclass(frozen=True, slots=True)
class ForwardedQueue:
    """What forwarding has to know of a queue."""

    max_length: int | None = None
    is_bounded: bool = False  # by a number of messages, or of bytes
    feeds: Collection[str] | None = ()  # the queues that get its dead letters; None: any


@dataclass(frozen=True, slots=True)
class Backlog:
    ready: int
    consumers: int


def allowance(route: ForwardedQueue, target: Backlog, is_feeding: bool, full_at: float) -> int:
    """How many messages of a queue without consumers to forward now. Pure.

    `is_feeding`: its dead letters have consumers at the source, or may, as a delay queue's do. They would miss them.
    `full_at`: the length at which the target has refused a message. Each refusal counts towards a delivery limit.
    """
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
    """`forwarded` counts by queue. `troubles` has the queues that are down or cannot be forwarded, with why."""

    def __init__(self, source: Servers, target: Servers, forwarded: Counter[str]) -> None:
        super().__init__(source, target, name=CONNECTION_NAME)
        self.forwarded = forwarded
        self.troubles: dict[str, str] = {}
        self._there, self._here = Counts(self._source), Counts(self._target)
        self._writer: QueueWriter | None = None
        self._consumers: dict[str, int | None] = {}  # at the source, when each queue was last asked; None: unknown
        self._full_at: dict[str, int] = {}
        self._due_at: dict[str, float] = {}
        self._busy_at: dict[str, float] = {}
        self._pinged_at = -math.inf

    def __exit__(self, *_: object) -> None:
        self._close_writer()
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
            is_lasting = error.code in ("refused", "too_large")
            self.troubles[name], pause = str(error), REFUSED_SECONDS if is_lasting else FAILED_SECONDS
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
        self._consumers[name] = backlog.consumers if backlog else 0
        return backlog

    def _serve(self, name: str, routes: Mapping[str, ForwardedQueue]) -> float:
        """Returns the seconds until it is due again."""
        source, route = self._backlog(name), routes[name]
        idle = max(IDLE_SECONDS, len(routes) / POLLS_PER_SECOND)
        if source is None:
            return FAILED_SECONDS
        if source.consumers or not source.ready:
            return BUSY_SECONDS if time.monotonic() < self._busy_at.get(name, -math.inf) + idle else idle
        target = self._here.of(name)
        feeds = routes if route.feeds is None else route.feeds
        is_feeding = any(self._consumers[other] != 0 for other in feeds if other in routes)
        limit = allowance(route, target, is_feeding, self._full_at.get(name, math.inf))
        if not limit:
            return idle
        self._move(name, limit, target)
        self._busy_at[name] = time.monotonic()
        return 0.0 if source.ready > limit else BUSY_SECONDS

    def _move(self, name: str, limit: int, target: Backlog) -> None:
        moved, writer = MovedMessages(), self._writer or QueueWriter(self._target)
        self._writer = writer
        self._full_at.pop(name, None)
        try:
            writer.route_to(name)
            with closing(QueueReader(self._source, name)) as reader:
                pump(reader, writer, lambda _: name, limit, 1, moved, None)
        except TransferFailed as error:
            if error.code == "full":
                self._full_at[name] = target.ready + moved.messages
            raise
        finally:
            self.forwarded[name] += moved.messages

    def _close_writer(self) -> None:
        if self._writer is not None:
            self._writer.close()
        self._writer = None
