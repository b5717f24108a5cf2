"""Seeded programs on real quorum queues, each with a ledger of what became of every message.

A ledger knows only what its client has done and seen. It uses nothing of the replay log.
"""

import random
import time
from collections import deque
from itertools import count

import pika

from tests.support.common import wait_until

LENGTH_LIMIT = 12
_KINDS = ("plain", "plain", "limited", "dead-lettering", "two deliveries")


class Program:
    """Call `play` for each phase. `fates` has each message that has left, with its reason and phase, in their order."""

    def __init__(self, seed):
        self.rng = random.Random(seed)
        self.name = f"seed-{seed}"
        self.kind = _KINDS[seed % len(_KINDS)]
        self.ready = deque()
        self.fates = {}
        self.losses = []  # the messages of each purge or deletion
        self._numbers = count()
        self._returns = {}
        self._phase = 0

    def declare(self, channel):
        arguments = {
            "limited": {"x-max-length": LENGTH_LIMIT},
            "dead-lettering": {"x-dead-letter-exchange": "amq.fanout"},
            "two deliveries": {"x-delivery-limit": 1},
        }
        channel.queue_declare(
            self.name, durable=True, arguments={"x-queue-type": "quorum", **arguments.get(self.kind, {})}
        )

    def play(self, connection, phase, steps=6):
        self._phase = phase
        actions = [self.publish] * 4 + [self.consume] * 3 + [self.get, self.expire, self.purge, self.delete]
        for _ in range(steps):
            with connection.channel() as channel:
                channel.confirm_delivery()
                self.declare(channel)
                self.rng.choice(actions)(channel)
                self._await_count(channel)

    def left(self, reasons, phases):
        """Return the messages that have left for these reasons in these phases, in the order of their publishing."""
        found = (body for body, (reason, phase) in self.fates.items() if reason in reasons and phase in phases)
        return sorted(found, key=_number)

    def publish(self, channel, messages=None):
        for _ in range(messages or self.rng.choice((1, 5, 20))):
            self.ready.append(self._send(channel))
            if self.kind == "limited" and len(self.ready) > LENGTH_LIMIT:
                self._leave(self.ready.popleft(), "overflowed")

    def expire(self, channel):
        if not self.ready:
            self._leave(self._send(channel, expiration="1"), "expired")

    def get(self, channel):
        if self.ready:
            assert channel.basic_get(self.name, auto_ack=True)[2] == self.ready[0]
            self._leave(self.ready.popleft(), "acknowledged")

    def consume(self, channel):
        """Take some messages, and then settle each in some way. Those that are returned come first again."""
        if not (messages := min(len(self.ready), self.rng.choice((1, 4, 30)))):
            return
        channel.basic_qos(prefetch_count=messages)
        held = []
        tag = channel.basic_consume(self.name, lambda _, method, __, body: held.append((method.delivery_tag, body)))
        while len(held) < messages:
            channel.connection.process_data_events(0.05)
        channel.basic_cancel(tag)
        assert [body for _, body in held] == [self.ready.popleft() for _ in held]
        # A return goes behind the earlier ones, so there are new ones only once all of those were taken.
        may_return = not any(body in self._returns for body in self.ready) and self.kind != "limited"
        returned = []
        for delivery_tag, body in held:
            outcome = self.rng.choice(("acknowledged", "acknowledged", "rejected", *["returned"] * may_return))
            if outcome == "acknowledged":
                channel.basic_ack(delivery_tag)
            else:
                channel.basic_reject(delivery_tag, requeue=outcome == "returned")
            if outcome != "returned":
                self._leave(body, outcome)
            elif self.kind == "two deliveries" and body in self._returns:
                self._leave(body, "delivery_limit")
            else:
                self._returns[body] = True
                returned.append(body)
        self.ready.extendleft(reversed(returned))
        time.sleep(0.05)  # The channel passes outcomes on in batches.

    def purge(self, channel):
        assert channel.queue_purge(self.name).method.message_count == len(self.ready)
        self._lose("purged")

    def delete(self, channel):
        """A queue has to live for a moment before a member knows its name."""
        if (
            self._phase % 3 == 2
            and all(fate != ("deleted", self._phase) for fate in self.fates.values())
            and self.ready
        ):
            channel.queue_delete(self.name)
            self._lose("deleted")
            self.declare(channel)

    def _lose(self, reason):
        self.losses += [sorted(self.ready, key=_number)] * bool(self.ready)
        while self.ready:
            self._leave(self.ready.popleft(), reason)

    def _leave(self, body, reason):
        is_dead_letter = self.kind == "dead-lettering" and reason in ("rejected", "expired")
        self.fates[body] = "dead_lettered" if is_dead_letter else reason, self._phase

    def _send(self, channel, **properties):
        number = next(self._numbers)
        body = f"{number} {self.name} ".encode() + b"x" * self.rng.choice((0, 10, 40_000))
        headers = {"order": number}
        channel.basic_publish(
            "", self.name, body, pika.BasicProperties(message_id=f"id-{number}", headers=headers, **properties)
        )
        return body

    def _await_count(self, channel):
        def is_right():
            return channel.queue_declare(self.name, passive=True).method.message_count == len(self.ready)

        wait_until(is_right, 30, f"{len(self.ready)} messages in {self.name}")


def _number(body):
    return int(body.split()[0])
