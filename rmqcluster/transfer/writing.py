"""Publishes to queues with confirms, each through a fanout exchange of its own.

So a message keeps its routing key, and reaches no other queue whatever its `CC` header says.
"""

import secrets
import time
from contextlib import suppress

from pika import spec

from rmqcluster.core.queues.helpers import MOVER_EXCHANGE
from rmqcluster.errors import RmqclusterError
from rmqcluster.text import printable
from rmqcluster.transfer.content import RawMessage
from rmqcluster.transfer.link import ANSWER_SECONDS, POLL_SECONDS, RawLink, TransferFailed


class QueueWriter:
    def __init__(self, link: RawLink) -> None:
        self._link, self._channel = link, link.open_channel()
        self._exchanges: dict[str, bytes] = {}
        self._pending: dict[int, str] = {}  # sequence number -> queue
        self._published = 0
        link.confirms.clear()
        link.call(self._channel, spec.Confirm.Select())

    def close(self) -> None:
        link = self._link
        link.close_channel(self._channel)
        if self._exchanges and link.is_usable:
            with suppress(RmqclusterError):
                channel = link.open_channel()  # the broker may have closed the other
                for exchange in self._exchanges.values():
                    link.call(channel, spec.Exchange.Delete(0, exchange))
                link.close_channel(channel)

    def route_to(self, queue: str) -> bytes:
        """Raises TransferFailed if there is no such queue."""
        if queue not in self._exchanges:
            name = f"{MOVER_EXCHANGE}{self._link.server.user[:100]}.{secrets.token_hex(6)}"
            self._exchanges[queue] = name.encode()
            own = {"alternate-exchange": name}  # one from a policy would take what has to be returned
            self._link.call(self._channel, spec.Exchange.Declare(0, name, "fanout", auto_delete=True, arguments=own))
            self._link.call(self._channel, spec.Queue.Bind(0, queue, name))
        return self._exchanges[queue]

    def objection(self, message: RawMessage) -> TransferFailed | None:
        """Other protocols allow more headers than fit in a frame, for which the broker would end the connection."""
        size, most = len(message.properties), self._link.properties_bytes_max
        if size <= most:
            return None
        words = f"the next has {size} bytes of properties, and a frame takes {most}; raise frame_max, or consume it"
        return TransferFailed(words, "too_large")

    def publish(self, queue: str, message: RawMessage) -> int:
        """Returns its sequence number."""
        self._link.publish(self._channel, self.route_to(queue), message)
        self._published += 1
        self._pending[self._published] = queue
        return self._published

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
