"""Publishes messages to queues, with confirms. A message keeps its routing key, and reaches no other queue.

Where the default exchange cannot do that, the message goes through a *return exchange*: a fanout that is bound only to
the target queue. `returning.py` chooses its name.
"""

import time
from collections import Counter
from collections.abc import Callable

from pika import spec

from rmqcluster.base.text import printable
from rmqcluster.operate.transfer.content import RawMessage
from rmqcluster.operate.transfer.link import ANSWER_SECONDS, POLL_SECONDS, RawLink, TransferFailed
from rmqcluster.operate.transfer.returning import exchange_for, return_exchange

# The most return exchanges that a writer sets up for one queue. Further messages share one more, which is named
# after the queue.
EXCHANGES_MAX = 100
# Federation does not pass a binding upstream once it has used up its hops. So with these arguments, a federation
# policy that matches a return exchange brings no messages into it.
_LOCAL_BINDING = {"x-bound-from": [{"hops": 1}]}
# Is called with the queue, the original exchange and the return exchange, before the latter is first used. It may
# raise TransferFailed.
ExchangeCheck = Callable[[str, str, str], object]


class QueueWriter:
    """Publishes on a channel of its own. For each message call `objection` and `publish`, and then `settle` the
    batch.
    """

    def __init__(self, link: RawLink, check: ExchangeCheck | None = None) -> None:
        self._link = link
        self._channel = link.open_channel()
        self._check = check
        self._queues: set[str] = set()  # queues that are known to exist
        self._exchanges: set[str] = set()  # return exchanges that are declared, bound and checked
        self._exchange_counts: Counter[str] = Counter()  # how many of those each queue has
        self._pending: dict[int, str] = {}  # the queue of each unconfirmed message, by sequence number
        self._published = 0
        link.confirms.clear()
        link.call(self._channel, spec.Confirm.Select())

    def close(self) -> None:
        self._link.close_channel(self._channel)

    def route_to(self, queue: str) -> None:
        """Check once that the queue exists. Raises TransferFailed if it does not."""
        if queue not in self._queues:
            self._link.call(self._channel, spec.Queue.Declare(0, queue, passive=True))
            self._queues.add(queue)

    def objection(self, queue: str, message: RawMessage) -> TransferFailed | None:
        """Return why this message cannot be published, or None. Set up its return exchange if it needs one.

        The error is returned, not raised, so that the messages published before it can still be settled.
        """
        size = len(message.properties)
        limit = self._link.properties_bytes_max
        if size > limit:  # Other protocols allow such a size, but here the broker would close the connection.
            text = f"the next has {size} bytes of properties, and a frame takes {limit}; raise frame_max, or consume it"
            return TransferFailed(text, "too_large")
        try:
            self._exchange(queue, message)
        except TransferFailed as error:
            if error.code != "shared":
                raise
            return error
        return None

    def publish(self, queue: str, message: RawMessage) -> int:
        """Publish a message to the queue, and return its sequence number."""
        self._link.publish(self._channel, self._exchange(queue, message).encode(), message)
        self._published += 1
        self._pending[self._published] = queue
        return self._published

    def _exchange(self, queue: str, message: RawMessage) -> str:
        """Return the exchange through which the message reaches the queue. Declare, bind and check a new one."""
        name = exchange_for(queue, message)
        if name and name not in self._exchanges and self._exchange_counts[queue] >= EXCHANGES_MAX:
            name = return_exchange(queue, "amq.")  # A reserved prefix gives the one that is named after the queue.
        if name and name not in self._exchanges:
            self.route_to(queue)
            # Make it its own alternate exchange. One from a policy would swallow an unroutable message, which
            # must be returned to us.
            arguments = {"alternate-exchange": name}
            self._link.call(self._channel, spec.Exchange.Declare(0, name, "fanout", durable=True, arguments=arguments))
            self._link.call(self._channel, spec.Queue.Bind(0, queue, name, arguments=_LOCAL_BINDING))
            if self._check is not None:
                self._check(queue, message.exchange.decode(errors="replace"), name)
            self._exchanges.add(name)
            self._exchange_counts[queue] += 1
        return name

    def settle(self) -> tuple[set[int], TransferFailed | None]:
        """Wait for all confirms. Return the sequence numbers of the confirmed messages, and why the others failed.

        If a target queue has gone, no message counts as confirmed.
        """
        confirmed: set[int] = set()
        failure = None
        ends_at = time.monotonic() + ANSWER_SECONDS
        queues = set(self._pending.values())
        try:
            while self._pending:
                if not self._link.confirms:
                    if not self._link.wait(POLL_SECONDS) and time.monotonic() > ends_at:
                        raise TransferFailed(f"the target has confirmed nothing for {ANSWER_SECONDS:g} s", "silent")
                    continue
                answer = self._link.confirms.popleft()
                ends_at = time.monotonic() + ANSWER_SECONDS
                if isinstance(answer, spec.Basic.Return):
                    raise TransferFailed("the target was deleted meanwhile", "missing")
                last_number = answer.delivery_tag
                for number in (
                    [pending for pending in self._pending if pending <= last_number]
                    if answer.multiple
                    else [last_number]
                ):
                    queue = self._pending.pop(number, None)
                    if queue is not None and isinstance(answer, spec.Basic.Ack):
                        confirmed.add(number)
                    elif queue is not None:
                        failure = TransferFailed(f"{printable(queue)} is full, or has no majority", "full")
            # Check that the queues still exist: the broker also confirms what was on its way to a classic queue that
            # has ended.
            for queue in queues:
                self._link.call(self._channel, spec.Queue.Declare(0, queue, passive=True))
        except TransferFailed as error:
            return set() if error.code == "missing" else confirmed, error
        return confirmed, failure
