"""The transport below a `Bus`: sends this instance's letters, receives the others', and tracks who is present.

A *letter* is a message on the bus (`letters.py`). Every instance binds an exclusive queue to one fanout exchange, so it
receives all letters. It also sends a *hello* at a fixed interval, which describes it and serves as its heartbeat.
"""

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
from rmqcluster.client.letters import BYE, HELLO, Letter, build_properties, decode_message, encode_body
from rmqcluster.client.presence import Peer, Roster, described
from rmqcluster.client.servers import BusSettings
from rmqcluster.cluster.core.bus_peers import ARGUMENT, BusPeer

QUEUE_LENGTH = 10_000  # how many letters the broker keeps for a slow instance, before it drops the oldest
PREFETCH = 1000
ACK_EVERY = 100
WAITING_MAX = 10_000  # how many letters may wait here while no server takes them
CLOSING_SECONDS = 0.02  # how often `close` checks whether everything has been sent
# Each peer answers a newcomer after a random delay up to this, so that the answers are spread out.
ANSWER_SECONDS_MAX = 0.2


class LetterReader(Protocol):
    """The callbacks by which a `Post` informs its `Bus`. They run on the connection's thread, and must not block."""

    def read(self, letter: Letter, sender: Peer) -> None: ...

    def joined(self, peer: Peer) -> None: ...

    def left(self, peer: Peer) -> None: ...

    def missed(self) -> None:
        """Handle the possibility that a peer's letter has not arrived here."""


class Post:
    """The connection of one instance to the bus, until `close`. `me` describes that instance."""

    def __init__(self, settings: BusSettings, me: Peer, reader: LetterReader) -> None:
        self._settings = settings
        self._me = me
        self._reader = reader
        self._hello = encode_body(me.hello())
        # This goes into an argument of the instance's queue, where the monitoring account can list it.
        self._listed_as = asdict(BusPeer(me.name, me.instance, me.host, me.version, me.console))
        self.ignored: Counter[str] = Counter()  # how many received messages were dropped, by reason
        self.refusal: Refused | None = None  # set while the brokers do not let this account use the bus
        self.has_answer = Event()  # set while it is subscribed, or has been refused
        self._roster = Roster()
        self._waiting: deque[tuple[str, bytes]] = deque()  # the kind and body of each letter that is to be sent
        self._channel: Channel | None = None  # set only once the subscription is confirmed
        self._user = ""
        self._queue_count = 0  # how many queues it has declared; the number makes each name unique
        self._sequence = 0  # the number of the last letter that was sent
        self._hello_at = 0.0  # when the next hello is due
        self._last_tag = self._acked_tag = 0
        self._closed = False
        self._must_leave = False  # whether the next tick has to drop the connection
        self.connection = Connection(settings.servers, self, f"bus {me.name}", lambda: len(self._waiting), start=False)
        self.connection.start()

    @property
    def is_listening(self) -> bool:
        """Whether it can currently hear the other instances: it is subscribed, its server answers, and no alarm is
        on.
        """
        connection = self.connection
        is_deaf = connection.is_blocked or connection.is_silent or connection.is_inherited
        return self._channel is not None and not is_deaf

    @property
    def peers(self) -> list[Peer]:
        """The other instances that are present."""
        return self._roster.peers

    def send(self, kind: str, content: dict[str, Any]) -> None:
        """Queue a letter for sending, and return at once.

        Raises `Full` if too many letters are waiting for a server, `Closed` after `close`, and the errors of
        `encode_body`.
        """
        self.connection.check_process()
        if self._closed:
            raise Closed("this bus is closed")
        if len(self._waiting) >= WAITING_MAX:
            raise Full(f"{WAITING_MAX} messages wait for a server that takes them")
        self._waiting.append((kind, encode_body(content)))
        self.connection.wake()

    def close(self, timeout: float) -> None:
        """Wait up to `timeout` seconds for the queued letters to be sent, say goodbye, and disconnect.

        The queued letters matter, because they may be the only notice that the peers get of a change. There is no wait
        for them while the brokers refuse this account.
        """
        Retry(timeout, CLOSING_SECONDS).until(lambda: not self._waiting or self.refusal is not None)
        with suppress(Closed, Full):
            self.send(BYE, {})
        self._closed = True
        self.connection.close(timeout)

    # ---- Everything below runs on the connection's thread. ----

    def opened(self, channel: Channel) -> None:
        """Declare a queue for this instance, bind it to the bus's exchange, and subscribe to it.

        The queue gets a new name, because the previous one exists until the broker notices that its connection is lost.
        """
        server = self.connection.server
        assert server is not None, "a channel belongs to a connection"
        self._user = server.user
        self._queue_count += 1
        self._last_tag = self._acked_tag = 0
        queue = f"bus.{server.user}.{self._me.instance}.{self._queue_count}"
        arguments = {"x-max-length": QUEUE_LENGTH, "x-overflow": "drop-head", ARGUMENT: self._listed_as}
        # If the broker cancels the subscription, close the channel, which leads to a new connection and queue.
        channel.add_on_cancel_callback(lambda _: channel.is_open and channel.close())
        channel.basic_qos(prefetch_count=PREFETCH)
        channel.queue_declare(queue, exclusive=True, arguments=arguments)
        channel.queue_bind(queue, self._settings.exchange)
        channel.basic_consume(queue, self._on_message, exclusive=True, callback=lambda _: self._listen(channel))

    def _listen(self, channel: Channel) -> None:
        """Start using a channel whose subscription is confirmed, and ask the peers to introduce themselves.

        Letters from before the subscription were missed. The reader is told so first, before `is_listening` becomes
        true and anybody relies on it.
        """
        self._reader.missed()
        self._channel = channel
        self.refusal = None
        self._roster.excuse(time.monotonic())
        self._send(channel, HELLO, encode_body(self._me.hello() | {"greets": True}))
        self._hello_at = time.monotonic() + self._settings.interval_seconds
        self.has_answer.set()
        self.serve()

    def lost(self, reason: BaseException) -> None:
        """Stop listening. If only the channel has ended, have the next tick drop the connection too.

        The exclusive queue lives as long as its connection, so a new channel on the same connection would leave it
        behind.
        """
        self._channel = None
        self.has_answer.clear()
        if isinstance(reason, ChannelClosedByBroker) and reason.reply_code in (ACCESS_REFUSED, NOT_FOUND):
            self.refused(Refused(reason.reply_text))
        self._must_leave = isinstance(reason, ChannelClosed)

    def refused(self, error: Refused) -> None:
        self.refusal = error
        self.has_answer.set()

    def serve(self) -> None:
        """Send the queued letters, unless an alarm blocks publishers."""
        while self._waiting and self._channel is not None and self._channel.is_open and not self.connection.is_blocked:
            self._send(self._channel, *self._waiting.popleft())

    def tick(self) -> None:
        """Send a hello if one is due, report the peers that have fallen silent, and acknowledge what has arrived.

        While it is not listening, it does none of that, and counts the peers' silence afresh (`Roster.excuse`).
        """
        now = time.monotonic()
        if self._must_leave and not self._closed:
            self._must_leave = False
            self.connection.leave("the bus cannot be used there")
        if self._channel is None or not self._channel.is_open or not self.is_listening:
            # Peers cannot be heard now, so their silence means nothing. An alarm also blocks their hellos.
            self._roster.excuse(now)
            return
        if now >= self._hello_at:
            self._hello_at = now + self._settings.interval_seconds
            self._send(self._channel, HELLO, self._hello)
        for peer in self._roster.lost(now):
            self._reader.left(peer)
            self._reader.missed()  # Its last letters may have been lost with it.
        self._acknowledge(self._channel)
        self.serve()

    def _send(self, channel: Channel, kind: str, body: bytes) -> None:
        self._sequence += 1
        channel.basic_publish(
            self._settings.exchange, "", body, build_properties(kind, self._me, self._user, self._sequence)
        )

    def _on_message(self, channel: Channel, method: Any, properties: pika.BasicProperties, body: bytes) -> None:
        """Decode a message, and handle it unless it is our own. Count an invalid one in `ignored`."""
        self._last_tag = method.delivery_tag
        if self._last_tag - self._acked_tag >= ACK_EVERY:
            self._acknowledge(channel)
        try:
            letter = decode_message(properties, body)
            if letter.sender.instance != self._me.instance:
                self._handle_letter(letter)
        except ValueError as reason:
            self.ignored[str(reason)] += 1

    def _handle_letter(self, letter: Letter) -> None:
        """Update the roster with a peer's letter, and inform the reader.

        Raises ValueError if the letter is an invalid hello, or if the roster refuses it.
        """
        now = time.monotonic()
        introduces = letter.kind == HELLO
        sender = described(letter.sender, letter.content) if introduces else letter.sender
        sighting = self._roster.hear(sender, letter.sequence, now, introduces=introduces)
        if sighting.missed:
            self._reader.missed()
        if sighting.joined:
            self._reader.joined(sighting.peer)
        if introduces:
            if letter.content.get("greets") is True:
                self._hello_at = min(self._hello_at, now + random.uniform(0, ANSWER_SECONDS_MAX))
        elif letter.kind == BYE:
            if self._roster.leave(letter.sender.instance):
                self._reader.left(sighting.peer)
        else:
            self._reader.read(letter, sighting.peer)

    def _acknowledge(self, channel: Channel) -> None:
        """Acknowledge all letters that have arrived so far, with one frame."""
        if self._last_tag > self._acked_tag:
            self._acked_tag = self._last_tag
            channel.basic_ack(self._last_tag, multiple=True)
