"""Takes single messages from quorum queues, and keeps each in hand until another broker has it.

Each return counts towards the queue's delivery limit, and the one past that limit drops the message. So a message that
is refused is not given back. Only a restart, a lost connection or the source's consumer timeout returns it; those are
counted, and it is not taken again unless it would survive one more.
"""

from collections.abc import Callable
from dataclasses import dataclass

from rmqcluster.client.dead_letters import COUNT_HEADER
from rmqcluster.client.servers import Servers
from rmqcluster.errors import RmqclusterError
from rmqcluster.operate.transfer.content import RawMessage, split_fields, split_properties
from rmqcluster.operate.transfer.link import Arrival, RawLink
from rmqcluster.operate.transfer.reading import QueueReader, as_published


@dataclass(frozen=True, slots=True)
class HeldMessage:
    """It has a connection to itself: the source ends a channel that holds a message for too long."""

    link: RawLink
    reader: QueueReader
    tag: int
    message: RawMessage
    is_redelivered: bool
    returns: int  # so far


def may_take(returns: int, limit: int, is_promising: bool) -> bool:
    """A message that was returned so often? Half of its limit is saved for attempts that are promising. Pure."""
    return returns < limit and (is_promising or 2 * returns < limit)


class HeldMessages:
    """At most one of each queue of a virtual host. Methods raise as those of a link do.

    `returns` has, by queue, how often its message will have been returned if it does not get through.
    `save` makes that outlive this process. It is called before a kill could leave a message without a return to spare.
    """

    def __init__(
        self, name: str, returns: dict[str, int] | None = None, save: Callable[[], object] = lambda: None
    ) -> None:
        self._name, self._save = name, save
        self.returns = {} if returns is None else returns
        self._held: dict[str, HeldMessage] = {}
        self._saved = set(self.returns)
        self._spare_link: RawLink | None = None

    def __contains__(self, queue: str) -> bool:
        return queue in self._held

    def close(self) -> None:
        for queue in list(self._held):
            self._give_back(queue)
        if self._spare_link is not None:
            self._spare_link.close()
        self._spare_link = None

    def check(self, queue: str, limit: int | None, *, is_wanted_there: bool) -> None:
        """Lets go of its message if the source has taken it back, or has consumers for it that it would live to see."""
        if (held := self._held.get(queue)) is None:
            return
        try:
            held.reader.count()
        except RmqclusterError:
            self._give_back(queue)
        else:
            if limit is None or (is_wanted_there and held.returns < limit):
                self._give_back(queue)

    def take(self, source: Servers, queue: str, limit: int) -> HeldMessage | None:
        """The one in hand, or else the next. None if the queue is empty."""
        held = self._held.get(queue) or self._next(source, queue)
        if held is not None and held.returns:  # it may be what kills the process
            self.note_risk(queue, limit)
        return held

    def note_risk(self, queue: str, limit: int) -> None:
        """The message in hand may be returned."""
        self.returns[queue] = self._held[queue].returns + 1
        if self.returns[queue] >= limit:
            self._saved.add(queue)
            self._save()

    def acknowledge(self, queue: str) -> None:
        held = self._held.pop(queue)
        if self._spare_link is not None:
            self._spare_link.close()
        self._spare_link = held.link
        held.reader.acknowledge([held.tag])
        held.reader.close()
        self.forget(queue)

    def forget(self, queue: str) -> None:
        """Its message has left the source."""
        self.returns.pop(queue, None)
        if queue in self._saved:
            self._saved.remove(queue)
            self._save()

    def _next(self, source: Servers, queue: str) -> HeldMessage | None:
        link, self._spare_link = self._spare_link or RawLink(source, self._name), None
        try:
            reader = QueueReader(link, queue)
            delivery = next((delivery for batch in reader.batches(1) for delivery in batch), None)
        except RmqclusterError:
            link.close()
            raise
        if delivery is None:
            reader.close()
            self._spare_link = link
            return None
        returns = _returns(delivery)
        held = HeldMessage(link, reader, delivery.tag, as_published(delivery), delivery.is_redelivered, returns)
        self._held[queue] = held
        return held

    def _give_back(self, queue: str) -> None:
        held = self._held.pop(queue)
        self.returns[queue] = held.returns + 1
        held.link.close()


def _returns(delivery: Arrival) -> int:
    """On a first delivery, such a header is the publisher's.

    A quorum queue sets it on every message with a return that counts towards the limit, so its absence means none.
    RabbitMQ 4.3 redelivers without it after returns that do not count, such as `basic.nack`.
    """
    if not delivery.is_redelivered:
        return 0
    headers = split_fields(split_properties(delivery.message.properties).get("headers", b""))
    counts = (value for name, tag, value in headers if name == COUNT_HEADER.encode() and tag == b"l")
    return int.from_bytes(next(counts, b""))
