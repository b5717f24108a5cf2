"""Takes single messages from quorum queues, and holds each unacknowledged until another broker has confirmed it.

A migration's forwarder uses this for queues with a delivery limit. Each *return* (requeue) of a message counts towards
that limit, and the return beyond it drops the message. So a message that the target refuses is held, not requeued. It
is still returned by a restart, a lost connection or the source's consumer timeout, and on purpose by `check` and
`close`. Those returns are counted, and `may_take` tells the forwarder whether the message would survive one more.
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
    """An unacknowledged message.

    It has a connection to itself, because the source closes a channel that holds a message for too long.
    """

    link: RawLink
    reader: QueueReader
    tag: int
    message: RawMessage
    is_redelivered: bool
    returns: int  # how often it has been returned so far


def may_take(returns: int, limit: int, is_promising: bool) -> bool:
    """Tell whether a message that was returned this often may be taken again. Pure.

    Half of its delivery limit is saved for attempts that are likely to succeed (`is_promising`).
    """
    return returns < limit and (is_promising or 2 * returns < limit)


class HeldMessages:
    """The messages that are held from one virtual host: at most one from each queue.

    `name` is the name of their connections. Methods raise the same errors as those of `RawLink`.

    `returns` has, by queue, how often its message will have been returned if it does not get through. `save` must make
    `returns` outlive this process. It is called before a kill of this process could leave a message without a return to
    spare.
    """

    def __init__(
        self, name: str, returns: dict[str, int] | None = None, save: Callable[[], object] = lambda: None
    ) -> None:
        self._name = name
        self._save = save
        self.returns = {} if returns is None else returns
        self._held: dict[str, HeldMessage] = {}
        self._saved = set(self.returns)  # the queues whose counts `save` has stored
        self._spare_link: RawLink | None = None  # an idle connection, kept for the next message

    def __contains__(self, queue: str) -> bool:
        return queue in self._held

    def close(self) -> None:
        """Return all held messages to their queues, and close the connections."""
        for queue in list(self._held):
            self._give_back(queue)
        if self._spare_link is not None:
            self._spare_link.close()
        self._spare_link = None

    def check(self, queue: str, limit: int | None, *, is_wanted_there: bool) -> None:
        """Let go of the queue's held message, if any, when there is no reason to hold it any longer.

        That is so if the source has taken it back, or if the queue has no delivery `limit`. It is also so if the source
        has consumers (`is_wanted_there`), and the message would survive its return.
        """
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
        """Return the message that is held from this queue, or else fetch the next. Return None if the queue is
        empty.
        """
        held = self._held.get(queue) or self._next(source, queue)
        if held is not None and held.returns:  # This very message may be what keeps killing the process.
            self.note_risk(queue, limit)
        return held

    def note_risk(self, queue: str, limit: int) -> None:
        """Count in advance that the held message may be returned, and save the counts if that would reach its limit."""
        self.returns[queue] = self._held[queue].returns + 1
        if self.returns[queue] >= limit:
            self._saved.add(queue)
            self._save()

    def acknowledge(self, queue: str) -> None:
        """Acknowledge the queue's held message, and keep its connection for the next one."""
        held = self._held.pop(queue)
        if self._spare_link is not None:
            self._spare_link.close()
        self._spare_link = held.link
        held.reader.acknowledge([held.tag])
        held.reader.close()
        self.forget(queue)

    def forget(self, queue: str) -> None:
        """Forget the queue's count of returns, because its message has left the source."""
        self.returns.pop(queue, None)
        if queue in self._saved:
            self._saved.remove(queue)
            self._save()

    def _next(self, source: Servers, queue: str) -> HeldMessage | None:
        """Fetch and hold the queue's first message, on a connection of its own. Return None if there is none."""
        link = self._spare_link or RawLink(source, self._name)
        self._spare_link = None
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
        """Return the queue's held message by closing its connection, and count that return."""
        held = self._held.pop(queue)
        self.returns[queue] = held.returns + 1
        held.link.close()


def _returns(delivery: Arrival) -> int:
    """Return how many returns of this message have counted towards the delivery limit, by its count header.

    On a first delivery, such a header can only be the publisher's, and is ignored. A quorum queue sets it on every
    message with a return that counts, so its absence means none. RabbitMQ 4.3 redelivers without it after returns that
    do not count, such as `basic.nack`.
    """
    if not delivery.is_redelivered:
        return 0
    headers = split_fields(split_properties(delivery.message.properties).get("headers", b""))
    counts = (value for name, tag, value in headers if name == COUNT_HEADER.encode() and tag == b"l")
    return int.from_bytes(next(counts, b""))
