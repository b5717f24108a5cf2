"""Reads the workers' messages from the scheduler's inbox queue, and decides when to acknowledge them.

The leading scheduler works in *rounds*, each of which handles a batch of messages in one transaction. This module also
limits the size of a round.
"""

from collections import Counter
from collections.abc import Iterable, Mapping

from rmqcluster.client.consumer import Delivery
from rmqcluster.tasks.model import Task
from rmqcluster.tasks.protocol.bundles import BUNDLE, unpacked
from rmqcluster.tasks.protocol.messages import PAYLOAD_BYTES_MAX, Release, Result, TaskClaim
from rmqcluster.tasks.scheduling.rounds import Heard

AT_ONCE = 50  # the most deliveries in one round, and the consumer's prefetch
# A round ends with the message that takes it past one of these sizes, so that it needs only a fraction of the
# time for which the leadership is held.
ROUND_JSON_BYTES = 128 * 1024
ROUND_BYTES = 8 * PAYLOAD_BYTES_MAX
KEPT_MAX = AT_ONCE // 2  # how many may stay unacknowledged; each takes the place of a new one in the prefetch


def share_of_round(delivery: Delivery) -> float:
    """Return how much of a round's size limit the delivery uses, where 1 is all of it, without parsing it."""
    body = delivery.body
    line_end = -1 if delivery.properties.type == BUNDLE else body.find(b"\n", 0, ROUND_JSON_BYTES)
    json_bytes = len(body) if line_end < 0 else line_end
    return max(json_bytes / ROUND_JSON_BYTES, len(body) / ROUND_BYTES)


class Inbox:
    """The workers' messages that have been read but not yet acknowledged."""

    def __init__(self) -> None:
        # Each delivery is kept with the id of the task whose end it reports, or "".
        self._unsettled: list[tuple[Delivery, str]] = []

    def read(self, deliveries: Iterable[Delivery], refused: Counter[tuple[str, str]]) -> list[Heard]:
        """Parse the deliveries and return their messages. One that is invalid is counted in `refused` instead."""
        heard: list[Heard] = []
        for delivery in deliveries:
            try:
                parts = _parse(delivery)
            except ValueError:
                parts = []
                refused[delivery.properties.user_id or "unknown", "no worker says that"] += 1
            ended_tasks = (part.message.ticket.task for part in parts if isinstance(part.message, Result | Release))
            self._unsettled.append((delivery, next(ended_tasks, "")))
            heard += parts
        return heard

    def settle(self, unrecorded: Mapping[str, Task]) -> None:
        """Acknowledge the deliveries, except those that report the end of an `unrecorded` task, whose row is locked.

        Those are held, so that the next leader gets them if this one dies first. Beyond `KEPT_MAX`, only those of tasks
        on their last try are held. The other tasks would then simply run again.
        """
        unsettled = self._unsettled
        self._unsettled = []
        for delivery, task in unsettled:
            if task in unrecorded and (len(self._unsettled) < KEPT_MAX or not unrecorded[task].has_retries):
                self._unsettled.append((delivery, task))
            else:
                delivery.ack()


def _parse(delivery: Delivery) -> list[Heard]:
    """Return the messages in a delivery, with their sender. Raises ValueError if it is malformed or has no sender."""
    account = delivery.properties.user_id
    reply_to = delivery.properties.reply_to or ""
    if not account or not isinstance(reply_to, str):  # a property that is not UTF-8 arrives as bytes
        raise ValueError("no sender")
    messages = unpacked(delivery.properties.type, delivery.body)
    if delivery.properties.type == BUNDLE and not all(isinstance(message, TaskClaim) for message in messages):
        raise ValueError("workers bundle only claims")
    return [Heard(message, account, reply_to) for message in messages]
