"""One run of a program on one broker: its clients, what they observe, and the barriers that the broker answers."""

import asyncio
import re
import zlib
from collections import Counter
from contextlib import suppress
from dataclasses import dataclass

from pika import spec

from tests.equivalence.observations import Aspect, Consumer, Delivery, Ledger, Observation
from tests.equivalence.wire import BY_CLIENT, Channel, Closed, Connection, ping

OWN_NAME = re.compile(r"[qe]\d|delay")  # the queues and exchanges of a program
NOT_FOUND = 404
COMMON_KEYS = {"dead-letter-exchange", "dead-letter-routing-key", "message-ttl", "expires"}
COMMON_KEYS |= {"max-length", "max-length-bytes", "overflow"}
OBSERVER = "z"  # the connection that counts the queues; those of a program begin at "a", and a crowd's at "A"


@dataclass(frozen=True)
class Held:
    """A delivery that is not acknowledged yet."""

    step: int
    consumer: Consumer
    tag: int
    message: str
    source: str | None = None  # the queue that has dead-lettered it


class ClientChannel(Channel):
    """A channel of the program, which writes down what it receives."""

    def __init__(self, connection, number, side, name):
        super().__init__(connection, number)
        self._side, self.name = side, name
        self.mode, self.prefetch, self.last_declared = None, 0, ""
        self.consumers = {}  # by tag
        self.ended = set()  # the consumers that were cancelled
        self.asking = None  # the consumer whose `basic.consume` or `basic.get` was sent last
        self.held = []
        self.uncommitted = []  # pairs of a `Held` and whether it is taken
        self._orphans = set()  # each `Held` whose queue was deleted
        self._unconfirmed, self._published = {}, 0
        self._all_confirmed = None

    def publish(self, message, method, properties, body):
        self._side.ledger.published[message] += 1
        self._published += 1
        self._unconfirmed[self._published] = message
        self.send(method, properties, body)

    async def await_confirms(self):
        if self.closed:
            raise self.closed
        if self.mode == "confirm" and self._unconfirmed:
            self._all_confirmed = asyncio.get_running_loop().create_future()
            await self.outcome_of(self._all_confirmed)

    def unsettled(self):
        """Returns the consumer of each delivery for which the queue is still waiting."""
        return [one.consumer for one in self._unsettled_deliveries()]

    def holders(self):
        """Returns the queue of each `basic.get` and each cancelled consumer whose delivery is not settled yet."""
        consumers = self.unsettled()
        ended = {id(one): one.queue for one in consumers if one in self.ended}  # Two may have the same name.
        return [one.queue for one in consumers if one.is_get] + list(ended.values())

    async def cancel(self, tag, nowait=False):
        self.ended |= {self.consumers[tag]} if tag in self.consumers else set()
        return await self.ask(spec.Basic.Cancel(tag, nowait))

    async def ask(self, method):
        """Sends a method, and writes down and returns its answer if it has one."""
        if method.synchronous and not getattr(method, "nowait", False):
            self._side.note_answer(self, answer := await self.call(method))
            return answer
        self.send(method)
        return None

    def forget_unconfirmed(self):
        self._unconfirmed = {}

    def settle(self, held, is_taken):
        tags = {one.tag for one in held}
        self.held = [one for one in self.held if one.tag not in tags]
        if self.mode == "tx":
            self.uncommitted += [(one, is_taken) for one in held]
        elif is_taken:
            self._take(held)

    def _take(self, held):
        for one in held:
            if one not in self._orphans:
                self._side.ledger.take(one.message, one.consumer.queue, one.source)

    def _unsettled_deliveries(self):
        return [*self.held, *(held for held, _ in self.uncommitted)]

    def take_orphans(self, queue):
        """Counts what it holds of a deleted queue as taken, since it can never be given back. Returns their number."""
        orphans = {one for one in self._unsettled_deliveries() if one.consumer.queue == queue} - self._orphans
        self._take(orphans)
        self._orphans |= orphans
        return len(orphans)

    def held_orphans(self):
        return [one for one in self._unsettled_deliveries() if one in self._orphans]

    async def commit(self):
        """Even a commit that fails has settled its deliveries."""
        self._take(one for one, is_taken in self.uncommitted if is_taken)
        self.uncommitted = []
        return await self.call(spec.Tx.Commit())

    async def give_up(self):
        """Rolls back what the program has not committed. As when its channel is closed, it knows of those messages."""
        self._side.ledger.refused.update(self._unconfirmed.values())
        await self.call(spec.Tx.Rollback())

    def on_method(self, method, properties, body):
        match method:
            case spec.Basic.Deliver():
                self._on_delivery(self.consumers[method.consumer_tag], method, properties, body)
            case spec.Basic.GetOk():
                self._on_delivery(self.asking, method, properties, body)
            case spec.Basic.ConsumeOk():
                self.consumers[method.consumer_tag] = self.asking
            case spec.Basic.Cancel():
                self._side.seen.add(Aspect.CANCELLED, self.consumers[method.consumer_tag].name, True)
            case spec.Basic.Return():
                self._side.seen.add(Aspect.PUBLISHED, name_in(body), f"return {method.reply_code}")
                self._side.ledger.refused[name_in(body)] += 1
            case spec.Basic.Ack() | spec.Basic.Nack():
                self._on_confirm(method)
            case _:
                self._on_change_of_mode(method)

    def _on_change_of_mode(self, method):
        match method:
            case spec.Confirm.SelectOk() if self.mode is None:
                self.mode, self._published = "confirm", 0
            case spec.Tx.SelectOk():
                self.mode = "tx"
            case spec.Tx.CommitOk() | spec.Tx.RollbackOk():
                self.held += [one for one, _ in self.uncommitted]
                self.uncommitted, self._unconfirmed = [], {}

    def _on_delivery(self, consumer, method, properties, body):
        message, traits = name_in(body), self._side.in_program(traits_of(method, properties, body))
        source = traits.get("header x-last-death-queue")
        if consumer.no_ack:
            self._side.ledger.take(message, consumer.queue, source)
        else:
            self.held.append(Held(self._side.step, consumer, method.delivery_tag, message, source))
        held = [one.consumer.name for one in self.held].count(consumer.name)
        self._side.seen.add_delivery(Delivery(message, consumer, traits, held))

    def _on_confirm(self, method):
        last, is_nack = method.delivery_tag, isinstance(method, spec.Basic.Nack)
        for number in [one for one in self._unconfirmed if one <= last] if method.multiple else [last]:
            message = self._unconfirmed.pop(number, "a message that was confirmed before")
            self._side.seen.add(Aspect.PUBLISHED, message, "nack" if is_nack else "ack")
            self._side.ledger.refused[message] += is_nack
        if not self._unconfirmed:
            self._end_wait(None)

    def on_close(self, closed):
        self._end_wait(closed)
        self.held = []
        if closed.code != BY_CLIENT:
            self._side.ledger.refused.update(self._unconfirmed.values())
            self._side.seen.add(Aspect.CLOSED, self.name, closed.code)
            self._side.seen.ever_closed.add(self.name)
            self._side.seen.error_texts.append(self._side.in_program(closed.text))

    def _end_wait(self, result):
        if self._all_confirmed and not self._all_confirmed.done():
            self._all_confirmed.set_result(result)


def name_in(body):
    return body.partition(b" ")[0].decode() or "(empty)"


def traits_of(method, properties, body):
    """Returns all that a consumer can see of a message, except its tags and the times of its deaths."""
    traits = {name: getattr(method, name) for name in ("redelivered", "exchange", "routing_key")}
    traits |= {name: value for name, value in vars(properties).items() if value is not None and name != "headers"}
    for name, value in (properties.headers or {}).items():
        traits[f"header {name}"] = [death | {"time": None} for death in value] if name == "x-death" else value
    return traits | {"body": zlib.crc32(body)}


class Side:
    """A channel's name, such as `a2`, begins with that of its connection. Connections take the members in turn.

    Each run puts its own `prefix` before the names of its queues, exchanges and policies, so it meets no earlier one.
    """

    def __init__(self, place, prefix):
        self.place, self.prefix = place, prefix
        self.step, self.seen, self.ledger = 0, Observation(), Ledger()
        self.connections, self.channels = {}, {}
        self.queues = {}  # those that may exist -> the connection that may use it
        self.server_names = {}  # by the name in the program
        self.given_names = {}  # the reverse, with those of deleted queues too
        self.exchanges, self.policies = set(), set()  # to delete: their names, and their paths in the management API
        self.owners = set()  # the connections that may have an exclusive queue

    def on_broker(self, value):
        """Returns the value with the names that this run uses on the broker."""
        return _with_texts(value, self._name_on_broker)

    def _name_on_broker(self, text):
        return self.server_names.get(text, self.prefix + text) if OWN_NAME.fullmatch(text) else text

    def in_program(self, value):
        return _with_texts(value, self._text_in_program)

    def _text_in_program(self, text):
        for given, name in self.given_names.items():
            text = text.replace(given, name)
        return text.replace(self.prefix, "")

    def begin_step(self):
        self.step += 1
        self.seen = Observation(ever_delivered=self.seen.ever_delivered, ever_closed=self.seen.ever_closed)
        for channel in self.channels.values():
            if channel.mode is None:
                channel.forget_unconfirmed()

    async def connection(self, name):
        kept = self.place.connections
        if name not in kept or kept[name].control.closed:
            kept[name] = await Connection.open(self.place.broker, ord(name.lower()) - ord("a"), self.place.vhost)
        self.connections[name] = kept[name]
        return kept[name]

    async def channel(self, name):
        """Returns this channel. Like a client library, it opens one that has ended again, in the same mode."""
        before = self.channels.get(name)
        if before is None or before.closed:
            channel = self.channels[name] = await (await self.connection(name[0])).channel(ClientChannel, self, name)
            if before and before.mode:
                await channel.call(spec.Tx.Select() if before.mode == "tx" else spec.Confirm.Select())
        return self.channels[name]

    def open_channels(self):
        return [channel for channel in self.channels.values() if not channel.closed]

    def note_deletion(self, queue):
        self.ledger.orphans[queue] += sum(channel.take_orphans(queue) for channel in self.open_channels())

    def note_answer(self, channel, answer):
        count = f"({answer.message_count})" if hasattr(answer, "message_count") else ""
        self.seen.add(Aspect.ANSWERS, channel.name, answer.NAME + count)
        if isinstance(answer, spec.Queue.DeclareOk) and OWN_NAME.fullmatch(self.in_program(answer.queue)):
            self.seen.values[Aspect.TOLD_CONSUMERS, self.in_program(answer.queue)] = answer.consumer_count

    async def look(self):
        """Lets the broker work off what it has got, counts the queues, and returns the outline of this step."""
        await ping(channel for channel in self.channels.values() if channel.has_sent)
        await self.place.await_log()
        await self._count_queues()
        await ping(self.channels.values())
        self.seen.held = Counter(consumer for channel in self.open_channels() for consumer in channel.unsettled())
        self.seen.holders = Counter(queue for channel in self.open_channels() for queue in channel.holders())
        held = Counter(one.consumer.queue for channel in self.open_channels() for one in channel.held_orphans())
        self.seen.settled_orphans = self.ledger.orphans - held
        return self.seen.outline()

    async def _probe(self, queue, owner=OBSERVER):
        """Returns a channel that is used for this queue alone, since an error closes it."""
        connection, probe = await self.connection(owner), self.place.probes.get(queue)
        if probe is None or probe.closed or probe.connection is not connection:
            probe = self.place.probes[queue] = await connection.channel()
        return probe

    async def _count_queues(self):
        asked = []
        for queue, owner in list(self.queues.items()):
            if self.seen.values.get((Aspect.READY, queue)) != f"error {NOT_FOUND}":  # Only a later step can declare it.
                probe = await self._probe(queue, owner)
                probe.send(spec.Queue.Declare(queue=self.on_broker(queue), passive=True))
                asked.append((queue, probe, probe.next_answer()))
        for queue, probe, future in asked:
            try:
                answer = await probe.outcome_of(future)
                ready, consumers = answer.message_count, answer.consumer_count
            except Closed as closed:
                ready, consumers = f"error {closed.code}", 0
            self.seen.values |= {(Aspect.READY, queue): ready, (Aspect.CONSUMERS, queue): consumers}

    async def settings_from_policies(self):
        """Returns what the broker has applied to each queue, of the keys that every type of queue has."""
        return {
            queue: {key: value for key, value in dict(row["effective_policy_definition"]).items() if key in COMMON_KEYS}
            for queue, row in (await self.described_queues()).items()
        }

    async def described_queues(self):
        rows = self.in_program(await self.place.queues("type", "arguments", "effective_policy_definition"))
        return {row["name"]: row for row in rows.values()}

    def existing_queues(self):
        return [queue for queue in self.queues if isinstance(self.seen.values.get((Aspect.READY, queue)), int)]

    async def stop_consuming(self):
        for channel in self.open_channels():
            with suppress(Closed):
                for tag in list(channel.consumers):
                    await channel.cancel(tag)

    async def take_held(self):
        """Acknowledges all that the clients hold, and rolls back what they have not committed."""
        for channel in self.open_channels():
            with suppress(Closed):
                if channel.mode == "tx":
                    await channel.give_up()
                if channel.held:
                    channel.send(spec.Basic.Ack(0, multiple=True))
                    channel.settle(channel.held, is_taken=True)
                if channel.mode == "tx":
                    await channel.commit()

    async def drain(self, queues):
        for queue in queues:
            with suppress(Closed):
                channel = await self.channel(f"{self.queues[queue]}-{queue}")
                channel.asking = Consumer("the last consumer", queue, no_ack=True)
                await channel.call(spec.Basic.Consume(queue=self.on_broker(queue), no_ack=True))

    async def clean_up(self):
        """Removes all that the run has made, and returns how many queues of each type were left."""
        ending = [one for name, one in self.connections.items() if name in self.owners or one.is_worn]
        await asyncio.gather(*(connection.close() for connection in ending))
        await asyncio.gather(*(channel.close() for channel in self.open_channels()))
        queues = await self.place.queues("type")
        deletions = [spec.Queue.Delete(queue=name) for name in queues]
        for deletion in deletions + [spec.Exchange.Delete(exchange=name) for name in self.exchanges]:
            with suppress(Closed):  # An exclusive queue is locked until it has gone by itself.
                await (await self._probe("clean-up")).call(deletion)
        for path in self.policies:
            await self.place.management.request("DELETE", path)
        return Counter(row["type"] for row in queues.values())


def _with_texts(value, change):
    match value:
        case str():
            return change(value)
        case dict():
            return {key: _with_texts(one, change) for key, one in value.items()}
        case list():
            return [_with_texts(one, change) for one in value]
    return value
