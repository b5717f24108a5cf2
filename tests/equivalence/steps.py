"""The steps of a program. Each is printed as Python, and `parse` reads that again.

Every list of steps is a program, so the shrinker may remove any: a step that lacks its queue gets an error, and one
that lacks its delivery does nothing.
"""

import ast
import asyncio
import time
from contextlib import contextmanager, suppress
from dataclasses import MISSING, dataclass, field, fields

from pika import spec

from tests.equivalence.observations import Aspect, Consumer
from tests.equivalence.side import OBSERVER, ClientChannel
from tests.equivalence.wire import DROPPED, Closed, TooSlow, ping

SHORT_TTL_MS = 100  # After each step, the judge waits until it has passed. Any other TTL is 0, or outlasts the program.
DELAY_QUEUE, DELAY_TTL_MS, DELAY_EXPIRES_MS = "delay", 1000, 2000
TICK_SECONDS = 5  # how often a quorum queue checks whether it has expired
DELAY_MESSAGES = 4 * (TICK_SECONDS + 2) - 1  # four in a second

step = dataclass(frozen=True, repr=False)


@step
class Step:
    def __repr__(self):
        words = [
            repr(value) if default_of(one) is MISSING else f"{one.name}={value!r}"
            for one in fields(self)
            if (value := getattr(self, one.name)) != default_of(one)
        ]
        return f"{type(self).__name__}({', '.join(words)})"

    @property
    def title(self):
        return type(self).__name__

    async def run(self, side):
        with suppress(Closed):  # The channel has written it down.
            await self.perform(side)


def default_of(one):
    return one.default if one.default_factory is MISSING else one.default_factory()


def parse(text):
    """Reads a program with one step on each line."""
    kinds = {kind.__name__: kind for kind in Step.__subclasses__()}
    return [
        kinds[call.func.id](
            *map(ast.literal_eval, call.args), **{word.arg: ast.literal_eval(word.value) for word in call.keywords}
        )
        for call in (line.value for line in ast.parse(text).body)
    ]


@step
class Call(Step):
    """Sends any method that has no step of its own, such as `Queue.Purge`."""

    channel: str
    method: str
    values: dict = field(default_factory=dict)

    @property
    def title(self):
        return self.method

    async def perform(self, side):
        channel = await side.channel(self.channel)
        group, name = self.method.split(".")
        method = getattr(getattr(spec, group), name)(**side.on_broker(self.values))
        if self.method == "Exchange.Declare":
            side.exchanges.add(method.exchange)
        if self.method == "Tx.Commit":
            side.note_answer(channel, await channel.commit())
        else:
            await channel.ask(method)
        if self.method == "Queue.Delete" and not method.nowait:
            side.note_deletion(self.values.get("queue") or channel.last_declared)
        if self.method == "Basic.Qos":
            channel.prefetch = method.prefetch_count
        if self.method.startswith("Basic.Recover"):
            channel.held = [one for one in channel.held if one.step == side.step]


@step
class Declare(Step):
    channel: str
    queue: str
    arguments: dict = field(default_factory=dict)
    durable: bool = True
    exclusive: bool = False
    auto_delete: bool = False
    passive: bool = False
    nowait: bool = False
    is_named_by_server: bool = False

    async def perform(self, side):
        channel = await side.channel(self.channel)
        name = "" if self.is_named_by_server else side.on_broker(self.queue)
        flags = self.passive, self.durable, self.exclusive, self.auto_delete, self.nowait and bool(name)
        side.queues.setdefault(self.queue, OBSERVER)
        side.owners |= {self.channel[0]} if self.exclusive else set()
        answer = await channel.ask(spec.Queue.Declare(0, name, *flags, side.on_broker(self.arguments)))
        channel.last_declared = self.queue
        if self.is_named_by_server:
            side.server_names[self.queue], side.given_names[answer.queue] = answer.queue, self.queue
        if self.exclusive and not self.passive:
            side.queues[self.queue] = self.channel[0]


def publish(side, channel, message, exchange, key, *, properties=None, size=0, mandatory=False):
    method = spec.Basic.Publish(0, side.on_broker(exchange), side.on_broker(key), mandatory)
    body = message.encode().ljust(size)
    channel.publish(message, method, spec.BasicProperties(**side.on_broker(properties or {})), body)


async def await_outcome(side, channel):
    """Does what a careful publisher does in the channel's mode."""
    if channel.mode == "tx":
        side.note_answer(channel, await channel.commit())
    else:
        await channel.await_confirms()
        await ping([channel])


@step
class Publish(Step):
    """Publishes `count` messages, named `NAME.1` and so on. It commits or awaits each one, or all at once."""

    channel: str
    name: str
    key: str
    exchange: str = ""
    count: int = 1
    properties: dict = field(default_factory=dict)
    size: int = 0
    mandatory: bool = False
    one_by_one: bool = False
    commits: bool = True

    async def perform(self, side):
        options = {"properties": self.properties, "size": self.size, "mandatory": self.mandatory}
        numbers = range(1, self.count + 1)
        for batch in [[number] for number in numbers] if self.one_by_one else [numbers]:
            with suppress(Closed):
                channel = await side.channel(self.channel)
                for number in batch:
                    publish(side, channel, f"{self.name}.{number}", self.exchange, self.key, **options)
                if self.commits or channel.mode != "tx":
                    await await_outcome(side, channel)


@step
class Consume(Step):
    """An empty `queue` means the one that the channel has declared last."""

    channel: str
    queue: str
    name: str
    arguments: dict = field(default_factory=dict)
    no_ack: bool = False
    exclusive: bool = False
    no_local: bool = False
    nowait: bool = False
    is_named_by_server: bool = False

    async def perform(self, side):
        channel = await side.channel(self.channel)
        priority = self.arguments.get("x-priority", 0)
        channel.asking = Consumer(
            self.name, self.queue or channel.last_declared, self.no_ack, channel.prefetch, priority
        )
        tag = "" if self.is_named_by_server and not self.nowait else self.name
        if self.nowait:
            channel.consumers[tag] = channel.asking
        flags = self.no_local, self.no_ack, self.exclusive, self.nowait
        await channel.ask(spec.Basic.Consume(0, side.on_broker(self.queue), tag, *flags, self.arguments))


@step
class Cancel(Step):
    channel: str
    name: str
    nowait: bool = False

    async def perform(self, side):
        channel = await side.channel(self.channel)
        tag = next((tag for tag, consumer in channel.consumers.items() if consumer.name == self.name), self.name)
        await channel.cancel(tag, self.nowait)


async def get(side, channel, queue, no_ack=False):
    channel.asking = Consumer(f"get of {channel.name}", queue or channel.last_declared, no_ack, is_get=True)
    return await channel.call(spec.Basic.Get(0, side.on_broker(queue), no_ack))


@step
class Get(Step):
    channel: str
    queue: str
    count: int = 1
    no_ack: bool = False

    async def perform(self, side):
        channel = await side.channel(self.channel)
        for _ in range(self.count):
            side.note_answer(channel, await get(side, channel, self.queue, self.no_ack))


def settle(channel, held, how, requeue, multiple=False):
    """Acknowledges, rejects or nacks these deliveries."""
    for tag in [max(one.tag for one in held)] if multiple else [one.tag for one in held]:
        match how:
            case "ack":
                channel.send(spec.Basic.Ack(tag, multiple))
            case "nack":
                channel.send(spec.Basic.Nack(tag, multiple, requeue))
            case "reject":
                channel.send(spec.Basic.Reject(tag, requeue))
    channel.settle(held, is_taken=how == "ack" or not requeue)


@step
class Settle(Step):
    """Settles one of the deliveries that the channel holds, or with `multiple` also all before it."""

    channel: str
    how: str  # ack, nack or reject
    position: int = 0  # among those that are held, from the oldest
    requeue: bool = False
    multiple: bool = False

    async def perform(self, side):
        channel = await side.channel(self.channel)
        # Within a step, the deliveries of several consumers get their tags in any order.
        held = sorted(channel.held, key=lambda one: (one.step, one.consumer.name, one.tag))
        if not held:
            return
        chosen = held[self.position % len(held)]
        if not self.multiple or self.how == "reject":
            settle(channel, [chosen], self.how, self.requeue)
        elif len({one.consumer for one in held if one.step == chosen.step}) > 1:
            settle(channel, [one for one in held if one.step <= chosen.step], self.how, self.requeue, multiple=True)
        else:
            settle(channel, [one for one in held if one.tag <= chosen.tag], self.how, self.requeue, multiple=True)


@step
class Retry(Step):
    """Gets a message and gives it back, `count` times, as a worker does whose job keeps failing."""

    channel: str
    queue: str
    how: str  # nack, reject, recover or close
    count: int = 1

    async def perform(self, side):
        for _ in range(self.count):
            channel = await side.channel(self.channel)
            side.note_answer(channel, answer := await get(side, channel, self.queue))
            if isinstance(answer, spec.Basic.GetEmpty) or len(channel.held) > 1 or channel.mode == "tx":
                return
            if self.how == "close":
                await channel.close()
            elif self.how == "recover":
                channel.held = []
                await channel.call(spec.Basic.Recover(requeue=True))
            else:
                settle(channel, channel.held, self.how, requeue=True)
            await side.look()


@step
class Close(Step):
    """Closes a channel such as `a1`, or a connection such as `a`."""

    name: str
    is_abrupt: bool = False

    async def perform(self, side):
        if self.name in side.channels:
            await side.channels[self.name].close()
        elif self.name in side.connections and self.is_abrupt:
            side.connections[self.name].end(Closed(DROPPED, is_connection=True))
        elif self.name in side.connections:
            await side.connections[self.name].close()


@step
class Policy(Step):
    """Sets a policy for the names that match the pattern. One without a definition is deleted."""

    name: str
    pattern: str
    definition: dict
    priority: int = 0
    apply_to: str = "queues"
    is_of_operator: bool = False

    async def perform(self, side):
        path = f"{'operator-' * self.is_of_operator}policies/{side.place.vhost}/{side.prefix}{self.name}"
        side.policies.add(path)
        if self.definition:
            policy = {"pattern": f"^{side.prefix}({self.pattern})$", "definition": side.on_broker(self.definition)}
            policy |= {"priority": self.priority, "apply-to": self.apply_to}
            status, _ = await side.place.management.request("PUT", path, policy)
        else:
            status, _ = await side.place.management.request("DELETE", path)
        side.seen.add(Aspect.ANSWERS, "management API", status)


@step
class Crowd(Step):
    """Several clients declare a queue at once. Each publishes after its declare-ok, and closes its channel.

    Their messages are all alike, since their order is a matter of chance.
    """

    queue: str
    name: str
    arguments: dict = field(default_factory=dict)
    clients: int = 2
    count: int = 1
    confirms: bool = False
    apart_ms: int = 0

    async def perform(self, side):
        side.queues.setdefault(self.queue, OBSERVER)
        connections = [await side.connection(chr(ord("A") + at)) for at in range(self.clients)]
        channels = [await connection.channel(ClientChannel, side, "crowd") for connection in connections]
        for channel in channels if self.confirms else ():
            await channel.call(spec.Confirm.Select())
        await asyncio.gather(*(self._client(side, channel, at) for at, channel in enumerate(channels)))
        if outcomes := side.seen.values.get((Aspect.PUBLISHED, self.name)):
            side.seen.values[Aspect.PUBLISHED, self.name] = {one: outcomes.count(one) for one in sorted(set(outcomes))}

    async def _client(self, side, channel, position):
        await asyncio.sleep(position * self.apart_ms / 1000)
        queue, arguments = side.on_broker([self.queue, self.arguments])
        with suppress(Closed):
            await channel.call(spec.Queue.Declare(queue=queue, durable=True, arguments=arguments))
            for _ in range(self.count):
                publish(side, channel, self.name, "", self.queue, properties={"delivery_mode": 2})
            await await_outcome(side, channel)
        await channel.close()


@contextmanager
def _in_time():
    """After a stall, the delay queue may rightly have expired, so an error says nothing either."""
    began = time.monotonic()
    try:
        yield
    finally:
        if time.monotonic() - began > 0.9 * DELAY_TTL_MS / 1000:
            raise TooSlow


@step
class Delay(Step):
    """Publishes to a queue that expires, and uses the queue before each message, for longer than it would last unused.

    No other step touches this queue, and the judge does not count it, because that would be a use.
    """

    channel: str
    name: str
    arguments: dict = field(default_factory=dict)
    use: str = "declare"  # or passive, or get
    awaits_expiry: bool = False

    async def perform(self, side):
        channel = await side.channel(self.channel)
        queue, arguments = side.on_broker([DELAY_QUEUE, self.arguments])
        declaration = spec.Queue.Declare(queue=queue, durable=True, arguments=arguments)
        passive = spec.Queue.Declare(queue=queue, passive=True)
        with _in_time():
            await channel.call(declaration)
        for number in range(1, DELAY_MESSAGES + 1):
            with _in_time():
                if self.use == "get":
                    await get(side, channel, DELAY_QUEUE, no_ack=True)
                else:
                    await channel.call(passive if self.use == "passive" else declaration)
                publish(side, channel, f"{self.name}.{number}", "", DELAY_QUEUE)
                await await_outcome(side, channel)
                await asyncio.sleep(0.25)
        await asyncio.sleep(DELAY_TTL_MS / 1000)
        if self.awaits_expiry:
            await asyncio.sleep(DELAY_EXPIRES_MS / 1000 + TICK_SECONDS)
            await channel.call(passive)
