"""An AMQP 0-9-1 client that sends exactly the methods that it is given, and reports each one that it receives.

A library would refuse some methods, and answer others by itself. Only pika's encoding is used.
"""

import asyncio
from collections import deque
from contextlib import suppress

from pika import frame, spec

from tests.support.clusters.cluster import HOST

ANSWER_SECONDS = 60
FRAME_BYTES = 131072
BODY_BYTES = FRAME_BYTES - 8
CAPABILITIES = dict.fromkeys(("consumer_cancel_notify", "basic.nack", "publisher_confirms"), True)
UNSOLICITED = (spec.Basic.Deliver, spec.Basic.Return, spec.Basic.Ack, spec.Basic.Nack, spec.Basic.Cancel)
BY_CLIENT, DROPPED, UNANSWERED = 200, "dropped", "no answer"


class Closed(Exception):
    """A channel has ended. Its `code` is the broker's, or one of the three above."""

    def __init__(self, code, text="", is_connection=False):
        super().__init__(code, text)
        self.code, self.text, self.is_connection = code, text, is_connection


class TooSlow(Exception):
    """The outcome has depended on the speed of the machine, as after a stall."""


class Channel:
    def __init__(self, connection, number):
        self.connection, self._number = connection, number
        self._waiting = deque()
        self._content = []  # the method, header and bodies of a message that is arriving
        self.closed = None
        self.has_sent = False  # since its last ping
        self._ping = frame.Method(number, spec.Channel.Flow(active=True)).marshal()

    def on_method(self, method, properties, body):
        """Is called for each method from the broker, before a caller gets it as its answer."""

    def on_close(self, closed):
        """Is called once, whoever has ended the channel."""

    def send(self, method, properties=None, body=b""):
        if self.closed:
            raise self.closed
        frames = [frame.Method(self._number, method)]
        if properties is not None:
            frames.append(frame.Header(self._number, len(body), properties))
            frames += [frame.Body(self._number, body[at : at + BODY_BYTES]) for at in range(0, len(body), BODY_BYTES)]
        self.connection.write(b"".join(one.marshal() for one in frames))
        self.has_sent = True

    async def call(self, method):
        self.send(method)
        return await self.outcome_of(self.next_answer())

    def next_answer(self):
        """Returns a future of the next answer that nobody waits for yet, or of a `Closed`."""
        self._waiting.append(asyncio.get_running_loop().create_future())
        return self._waiting[-1]

    async def outcome_of(self, future):
        """Returns the future's result, and raises it if it is a `Closed`."""
        if not future.done():
            silence = Closed(UNANSWERED, is_connection=True)
            timer = asyncio.get_running_loop().call_later(ANSWER_SECONDS, self.connection.end, silence)
            try:
                await future
            finally:
                timer.cancel()
        if isinstance(result := future.result(), Closed):
            raise result
        return result

    def send_ping(self):
        self.connection.write(self._ping)
        self.has_sent = False
        return self.next_answer()

    async def close(self):
        with suppress(Closed):
            await self.call(spec.Channel.Close(BY_CLIENT, "", 0, 0))
        self.end(Closed(BY_CLIENT))

    def end(self, closed):
        if not self.closed:
            self.closed = closed
            self.on_close(closed)
            while self._waiting:
                self._answer(closed)

    def _answer(self, result):
        if not (future := self._waiting.popleft()).cancelled():
            future.set_result(result)

    def receive(self, received):
        if isinstance(received, frame.Method) and not spec.has_content(received.method.INDEX):
            self._handle(received.method, None, b"")
            return
        self._content.append(received)
        if len(self._content) > 1:
            first, header, *parts = self._content
            body = b"".join(part.fragment for part in parts)
            if len(body) == header.body_size:
                self._content = []
                self._handle(first.method, header.properties, body)

    def _handle(self, method, properties, body):
        if self.closed:
            return
        if isinstance(method, spec.Channel.Close):
            self.send(spec.Channel.CloseOk())
            self.end(Closed(method.reply_code, method.reply_text))
        elif isinstance(method, spec.Connection.Close):
            self.send(spec.Connection.CloseOk())
            self.connection.end(Closed(method.reply_code, method.reply_text, is_connection=True))
        else:
            self.on_method(method, properties, body)
            if self._waiting and not isinstance(method, UNSOLICITED):
                self._answer(method)


async def ping(channels):
    """Returns once the broker has handled all that was sent on these channels, or has ended them."""
    for channel, answer in [(one, one.send_ping()) for one in channels if not one.closed]:
        with suppress(Closed):
            await channel.outcome_of(answer)


class Connection(asyncio.Protocol):
    def __init__(self):
        self.control = Channel(self, 0)
        self._channels = [self.control]  # by number; none is used twice
        self._buffer = b""
        self._unsent = []

    @property
    def is_worn(self):
        """Whether another program might use up its channel numbers, of which a broker allows 2,047."""
        return len(self._channels) > 500

    def write(self, data):
        """Sends all that is written in one turn of the event loop at once, which saves both ends system calls."""
        if not self._unsent:
            asyncio.get_running_loop().call_soon(self._flush)
        self._unsent.append(data)

    def _flush(self):
        if not self.transport.is_closing():
            self.transport.write(b"".join(self._unsent))
        self._unsent = []

    @classmethod
    async def open(cls, broker, member, vhost):
        port = broker.amqp_ports[member % len(broker.amqp_ports)]
        transport, connection = await asyncio.get_running_loop().create_connection(cls, HOST, port)
        transport.write(frame.ProtocolHeader().marshal())
        control, login = connection.control, f"\0{broker.user}\0{broker.password}"
        await control.outcome_of(control.next_answer())
        tune = await control.call(spec.Connection.StartOk({"capabilities": CAPABILITIES}, "PLAIN", login, "en_US"))
        control.send(spec.Connection.TuneOk(tune.channel_max, FRAME_BYTES, 0))
        await control.call(spec.Connection.Open(vhost))
        return connection

    async def channel(self, kind=Channel, *arguments):
        channel = kind(self, len(self._channels), *arguments)
        self._channels.append(channel)
        channel.closed = self.control.closed
        await channel.call(spec.Channel.Open())
        return channel

    async def close(self):
        with suppress(Closed):
            await self.control.call(spec.Connection.Close(BY_CLIENT, "", 0, 0))
        self.end(Closed(BY_CLIENT, is_connection=True))

    def end(self, closed):
        self._flush()
        self.transport.close()
        for channel in self._channels:
            channel.end(closed)

    def connection_made(self, transport):
        self.transport = transport

    def connection_lost(self, error):
        self.end(Closed(DROPPED, str(error or ""), is_connection=True))

    def data_received(self, data):
        self._buffer += data
        while self._buffer:
            used, received = frame.decode_frame(self._buffer)
            if received is None:
                return
            self._buffer = self._buffer[used:]
            if not isinstance(received, frame.Heartbeat):
                self._channels[received.channel_number].receive(received)
