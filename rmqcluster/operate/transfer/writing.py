"""Publishes to queues with confirms. A message keeps its routing key, and reaches no other queue.

`returning.py` chooses its exchange.
"""

import time
from collections import Counter
from collections.abc import Callable

from pika import spec

from rmqcluster.base.text import printable
from rmqcluster.operate.transfer.content import RawMessage
from rmqcluster.operate.transfer.link import ANSWER_SECONDS, POLL_SECONDS, RawLink, TransferFailed
from rmqcluster.operate.transfer.returning import exchange_for, return_exchange

EXCHANGES_MAX = 100  # return exchanges of one queue. Further messages share the one that is named after the queue
# Federation does not pass a binding upstream that has used up its hops, so a policy that matches brings nothing in.
_LOCAL_BINDING = {"x-bound-from": [{"hops": 1}]}
# Gets the queue, the original exchange and the return exchange before that is first used. It may raise TransferFailed.
ExchangeCheck = Callable[[str, str, str], object]


class QueueWriter:
    def __init__(self, link: RawLink, check: ExchangeCheck | None = None) -> None:
        self._link, self._channel, self._check = link, link.open_channel(), check
        self._queues: set[str] = set()  # seen to exist
        self._exchanges: set[str] = set()  # declared, bound and checked
        self._exchange_counts: Counter[str] = Counter()
        self._pending: dict[int, str] = {}  # sequence number -> queue
        self._published = 0
        link.confirms.clear()
        link.call(self._channel, spec.Confirm.Select())

    def close(self) -> None:
        self._link.close_channel(self._channel)

    def route_to(self, queue: str) -> None:
        """Raises TransferFailed if there is no such queue."""
        if queue not in self._queues:
            self._link.call(self._channel, spec.Queue.Declare(0, queue, passive=True))
            self._queues.add(queue)

    def objection(self, queue: str, message: RawMessage) -> TransferFailed | None:
        """Why it cannot be published. What was published before it can still be settled."""
        size, most = len(message.properties), self._link.properties_bytes_max
        if size > most:  # other protocols allow that; the broker would end the connection
            words = f"the next has {size} bytes of properties, and a frame takes {most}; raise frame_max, or consume it"
            return TransferFailed(words, "too_large")
        try:
            self._exchange(queue, message)
        except TransferFailed as error:
            if error.code != "shared":
                raise
            return error
        return None

    def publish(self, queue: str, message: RawMessage) -> int:
        """Returns its sequence number."""
        self._link.publish(self._channel, self._exchange(queue, message).encode(), message)
        self._published += 1
        self._pending[self._published] = queue
        return self._published

    def _exchange(self, queue: str, message: RawMessage) -> str:
        name = exchange_for(queue, message)
        if name and name not in self._exchanges and self._exchange_counts[queue] >= EXCHANGES_MAX:
            name = return_exchange(queue, "amq.")
        if name and name not in self._exchanges:
            self.route_to(queue)
            own = {"alternate-exchange": name}  # one from a policy would take what has to be returned
            self._link.call(self._channel, spec.Exchange.Declare(0, name, "fanout", durable=True, arguments=own))
            self._link.call(self._channel, spec.Queue.Bind(0, queue, name, arguments=_LOCAL_BINDING))
            if self._check is not None:
                self._check(queue, message.exchange.decode(errors="replace"), name)
            self._exchanges.add(name)
            self._exchange_counts[queue] += 1
        return name

    def settle(self) -> tuple[set[int], TransferFailed | None]:
        """Waits for all confirms. Returns the numbers of the messages that are safe, and why others are not."""
        safe: set[int] = set()
        failure, ends_at = None, time.monotonic() + ANSWER_SECONDS
        queues = set(self._pending.values())
        try:
            while self._pending:
                if not self._link.confirms:
                    if not self._link.wait(POLL_SECONDS) and time.monotonic() > ends_at:
                        raise TransferFailed(f"the target has confirmed nothing for {ANSWER_SECONDS:g} s", "silent")
                    continue
                answer, ends_at = self._link.confirms.popleft(), time.monotonic() + ANSWER_SECONDS
                if isinstance(answer, spec.Basic.Return):
                    raise TransferFailed("the target was deleted meanwhile", "missing")
                last = answer.delivery_tag
                for number in [one for one in self._pending if one <= last] if answer.multiple else [last]:
                    queue = self._pending.pop(number, None)
                    if queue is not None and isinstance(answer, spec.Basic.Ack):
                        safe.add(number)
                    elif queue is not None:
                        failure = TransferFailed(f"{printable(queue)} is full, or has no majority", "full")
            for queue in queues:  # the broker also confirms what was on its way to a classic queue that has ended
                self._link.call(self._channel, spec.Queue.Declare(0, queue, passive=True))
        except TransferFailed as error:
            return set() if error.code == "missing" else safe, error
        return safe, failure
