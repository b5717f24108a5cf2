"""The bus' connection: sends an instance's letters, numbered, receives those of the others, and knows who is there."""

import random
import time
from collections import Counter, deque
from contextlib import suppress
from dataclasses import asdict
from threading import Event
from typing import Any, Protocol

import pika
from pika.channel import Channel
from pika.exceptions import ChannelClosed, ChannelClosedByBroker

from rmqcluster.base.retry import Retry
from rmqcluster.client.connection import ACCESS_REFUSED, NOT_FOUND, Connection
from rmqcluster.client.errors import Closed, Full, Refused
from rmqcluster.client.letters import BYE, HELLO, Letter, opened, sealed, written
from rmqcluster.client.presence import Peer, Roster, described
from rmqcluster.client.servers import BusSettings
from rmqcluster.cluster.core.bus_peers import ARGUMENT, BusPeer

QUEUE_LENGTH = 10_000  # letters that wait for a slow instance; then the oldest are dropped
PREFETCH = 1000
ACK_EVERY = 100
WAITING_MAX = 10_000  # letters to be sent, while no server takes them
CLOSING_SECONDS = 0.02  # between two looks at what is still to be sent
ANSWER_SECONDS_MAX = 0.2  # peers answer a newcomer one after the other


class LetterReader(Protocol):
    """Called on the connection's thread, so it must not block."""

    def read(self, letter: Letter, sender: Peer) -> None: ...

    def joined(self, peer: Peer) -> None: ...

    def left(self, peer: Peer) -> None: ...

    def missed(self) -> None:
        """A message of another peer may not have arrived here."""


class Post:
    """Works until `close`. `ignored` counts, by reason, what was no letter; `refusal` is why it cannot work."""

    def __init__(self, settings: BusSettings, me: Peer, reader: LetterReader) -> None:
        self._settings, self._me, self._reader = settings, me, reader
        self._hello = written(me.hello())
        self._listed_as = asdict(BusPeer(me.name, me.instance, me.host, me.version, me.console))
        self.ignored: Counter[str] = Counter()
        self.refusal: Refused | None = None
        self.has_answer = Event()  # it hears the others, or knows why it may not
        self._roster = Roster()
        self._waiting: deque[tuple[str, bytes]] = deque()
        self._channel: Channel | None = None
        self._user, self._queues, self._sequence, self._hello_at = "", 0, 0, 0.0
        self._last_tag = self._acked_tag = 0
        self._closed = self._leaves = False
        self.connection = Connection(settings.servers, self, f"bus {me.name}", lambda: len(self._waiting))

    @property
    def is_listening(self) -> bool:
        """Does it hear the others now?"""
        connection = self.connection
        is_deaf = connection.is_blocked or connection.is_silent or connection.is_inherited
        return self._channel is not None and not is_deaf

    @property
    def peers(self) -> list[Peer]:
        """The others that are there."""
        return self._roster.peers

    def send(self, kind: str, content: dict[str, Any]) -> None:
        """Returns at once. Raises `Full` while too much waits for a server, and ValueError for what is no letter."""
        self.connection.check_process()
        if self._closed:
            raise Closed("this bus is closed")
        if len(self._waiting) >= WAITING_MAX:
            raise Full(f"{WAITING_MAX} messages wait for a server that takes them")
        self._waiting.append((kind, written(content)))
        self.connection.wake()

    def close(self, timeout: float) -> None:
        """What was said before is sent first: nobody else may know that it happened."""
        Retry(timeout, CLOSING_SECONDS).until(lambda: not self._waiting or self.refusal is not None)
        with suppress(Closed, Full):
            self.send(BYE, {})
        self._closed = True
        self.connection.close(timeout)

    # ---- all below runs on the connection's thread ----

    def opened(self, channel: Channel) -> None:
        """With a new queue: the last one is there until its connection is seen to be lost."""
        server = self.connection.server
        assert server is not None, "a channel belongs to a connection"
        self._user, self._queues = server.user, self._queues + 1
        self._last_tag = self._acked_tag = 0
        queue = f"bus.{server.user}.{self._me.instance}.{self._queues}"
        arguments = {"x-max-length": QUEUE_LENGTH, "x-overflow": "drop-head", ARGUMENT: self._listed_as}
        channel.add_on_cancel_callback(lambda _: channel.is_open and channel.close())  # by the broker
        channel.basic_qos(prefetch_count=PREFETCH)
        channel.queue_declare(queue, exclusive=True, arguments=arguments)
        channel.queue_bind(queue, self._settings.exchange)
        channel.basic_consume(queue, self._on_message, exclusive=True, callback=lambda _: self._listen(channel))

    def _listen(self, channel: Channel) -> None:
        """From now on nothing is missed; what was said before is unknown, before anybody relies on this channel."""
        self._reader.missed()
        self._channel, self.refusal = channel, None
        self._roster.excuse(time.monotonic())
        self._send(channel, HELLO, written(self._me.hello() | {"greets": True}))
        self._hello_at = time.monotonic() + self._settings.interval_seconds
        self.has_answer.set()
        self.serve()

    def lost(self, reason: BaseException) -> None:
        """Its queue lives as long as the connection, so no other channel follows on the same one."""
        self._channel = None
        self.has_answer.clear()
        if isinstance(reason, ChannelClosedByBroker) and reason.reply_code in (ACCESS_REFUSED, NOT_FOUND):
            self.refused(Refused(reason.reply_text))
        self._leaves = isinstance(reason, ChannelClosed)

    def refused(self, error: Refused) -> None:
        self.refusal = error
        self.has_answer.set()

    def serve(self) -> None:
        while self._waiting and self._channel is not None and self._channel.is_open and not self.connection.is_blocked:
            self._send(self._channel, *self._waiting.popleft())

    def tick(self) -> None:
        now = time.monotonic()
        if self._leaves and not self._closed:
            self._leaves = False
            self.connection.leave("the bus cannot be used there")
        if self._channel is None or not self._channel.is_open or not self.is_listening:
            self._roster.excuse(now)  # where publishers are blocked, nobody says hello
            return
        if now >= self._hello_at:
            self._hello_at = now + self._settings.interval_seconds
            self._send(self._channel, HELLO, self._hello)
        for peer in self._roster.lost(now):
            self._reader.left(peer)
            self._reader.missed()  # its last words may have been lost with it
        self._acknowledge(self._channel)
        self.serve()

    def _send(self, channel: Channel, kind: str, body: bytes) -> None:
        self._sequence += 1
        channel.basic_publish(self._settings.exchange, "", body, sealed(kind, self._me, self._user, self._sequence))

    def _on_message(self, channel: Channel, method: Any, properties: pika.BasicProperties, body: bytes) -> None:
        self._last_tag = method.delivery_tag
        if self._last_tag - self._acked_tag >= ACK_EVERY:
            self._acknowledge(channel)
        try:
            letter = opened(properties, body)
            if letter.sender.instance != self._me.instance:
                self._take(letter)
        except ValueError as reason:
            self.ignored[str(reason)] += 1

    def _take(self, letter: Letter) -> None:
        """Raises ValueError for a letter that its sender cannot have sent."""
        now, introduces = time.monotonic(), letter.kind == HELLO
        sender = described(letter.sender, letter.content) if introduces else letter.sender
        heard = self._roster.hear(sender, letter.sequence, now, introduces=introduces)
        if heard.missed:
            self._reader.missed()
        if heard.joined:
            self._reader.joined(heard.peer)
        if introduces:
            if letter.content.get("greets") is True:
                self._hello_at = min(self._hello_at, now + random.uniform(0, ANSWER_SECONDS_MAX))
        elif letter.kind == BYE:
            if self._roster.leave(letter.sender.instance):
                self._reader.left(heard.peer)
        else:
            self._reader.read(letter, heard.peer)

    def _acknowledge(self, channel: Channel) -> None:
        if self._last_tag > self._acked_tag:
            self._acked_tag = self._last_tag
            channel.basic_ack(self._last_tag, multiple=True)
