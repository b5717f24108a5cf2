"""How much of its inbox the leader takes into one round, and when it lets go of it."""

from collections import Counter
from collections.abc import Iterable, Mapping
from contextlib import suppress

from rmqcluster.client.consumer import Delivery
from rmqcluster.client.errors import DeliveryLost
from rmqcluster.tasks.model import Task
from rmqcluster.tasks.protocol.bundles import BUNDLE, unpacked
from rmqcluster.tasks.protocol.messages import PAYLOAD_BYTES_MAX, Release, Result, TaskClaim
from rmqcluster.tasks.scheduling.rounds import Heard

AT_ONCE = 50  # messages that are decided together
# A round ends with the message that passes one of these, so that it takes a fraction of the leader's term.
ROUND_JSON_BYTES, ROUND_BYTES = 128 * 1024, 8 * PAYLOAD_BYTES_MAX
KEPT_MAX = AT_ONCE // 2  # unacknowledged messages take the place of new ones


def share_of_round(delivery: Delivery) -> float:
    """Judged without parsing it; 1 is a whole round."""
    body = delivery.body
    line_end = -1 if delivery.properties.type == BUNDLE else body.find(b"\n", 0, ROUND_JSON_BYTES)
    return max((len(body) if line_end < 0 else line_end) / ROUND_JSON_BYTES, len(body) / ROUND_BYTES)


def acknowledge(delivery: Delivery) -> None:
    with suppress(DeliveryLost):  # it comes again, and changes nothing
        delivery.ack()


class Inbox:
    """The messages of workers that were read and are not acknowledged yet."""

    def __init__(self) -> None:
        self._unsettled: list[tuple[Delivery, str]] = []  # with the task whose end it reports, if any

    def read(self, deliveries: Iterable[Delivery], refused: Counter[tuple[str, str]]) -> list[Heard]:
        """What is no message of a worker is counted in `refused`."""
        heard: list[Heard] = []
        for delivery in deliveries:
            try:
                parts = _parse(delivery)
            except ValueError:
                parts = []
                refused[delivery.properties.user_id or "unknown", "no worker says that"] += 1
            ends = (one.message.ticket.task for one in parts if isinstance(one.message, Result | Release))
            self._unsettled.append((delivery, next(ends, "")))
            heard += parts
        return heard

    def settle(self, unrecorded: Mapping[str, Task]) -> None:
        """Acknowledge them, but keep the ends that are not recorded yet for the next leader.

        Past `KEPT_MAX` only for tasks on their last try: others run again if this leader ends before their locks do.
        """
        unsettled, self._unsettled = self._unsettled, []
        for delivery, task in unsettled:
            if task in unrecorded and (len(self._unsettled) < KEPT_MAX or not unrecorded[task].has_retries):
                self._unsettled.append((delivery, task))
            else:
                acknowledge(delivery)


def _parse(delivery: Delivery) -> list[Heard]:
    """Raises ValueError."""
    account, reply_to = delivery.properties.user_id, delivery.properties.reply_to or ""
    if not account or not isinstance(reply_to, str):  # what is not UTF-8 arrives as bytes
        raise ValueError("no sender")
    messages = unpacked(delivery.properties.type, delivery.body)
    if delivery.properties.type == BUNDLE and not all(isinstance(one, TaskClaim) for one in messages):
        raise ValueError("workers bundle only claims")
    return [Heard(one, account, reply_to) for one in messages]
