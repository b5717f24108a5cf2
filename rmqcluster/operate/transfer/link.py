"""A minimal AMQP 0-9-1 connection, which leaves messages undecoded and reads from its socket only on demand.

pika encodes and decodes the methods, but its connections are not used. They decode every header, and they read whatever
the broker sends, so their memory can be limited only by a number of messages, not by bytes.
"""

import socket
import ssl
import struct
import threading
import time
from collections import deque
from contextlib import suppress
from typing import Any, NamedTuple

from pika import frame, spec
from pika.exceptions import AMQPError as PikaError

from rmqcluster.base.retry import Retry
from rmqcluster.base.text import printable
from rmqcluster.client.server import Server
from rmqcluster.client.servers import Servers
from rmqcluster.client.topology import MISSING_QUEUE
from rmqcluster.errors import BrokerUnavailable, RmqclusterError
from rmqcluster.operate.transfer.content import RawMessage, sized

CONNECT_SECONDS = 15.0
ANSWER_SECONDS = 60.0
ALARM_SECONDS = 20.0  # how long a resource alarm may block the connection before the transfer fails
CLOSE_SECONDS = 5.0
POLL_SECONDS = 0.1
HEARTBEAT_SECONDS = 10
BUFFER_BYTES = 64 * 1024
FRAME_BYTES = 128 * 1024  # the frame size to use if the broker sets no limit
_FRAME = struct.Struct(">BHI")  # the start of a frame: its type, its channel, and the size of its payload
_CONTENT = struct.Struct(">HHQ")  # the start of a content header: class, weight, and the size of the body
_END = b"\xce"  # the last byte of every frame
_OVERHEAD = _FRAME.size + 1
# The first four bytes of these methods' payloads.
_DELIVER, _GET_OK, _RETURN, _PUBLISH = (
    method.INDEX.to_bytes(4) for method in (spec.Basic.Deliver, spec.Basic.GetOk, spec.Basic.Return, spec.Basic.Publish)
)
_CAPABILITIES = ("basic.nack", "connection.blocked", "consumer_cancel_notify", "authentication_failure_close")


class TransferFailed(RmqclusterError):
    """A transfer cannot go on, because the broker or one of our own checks refuses it. `words` is the error's text.

    `code` tells programs why: full, missing, alarm, locked, too_large, shared, no_room, silent or refused.
    """

    def __init__(self, words: str, code: str = "refused") -> None:
        super().__init__(words)
        self.code = code


class NoSuchQueue(TransferFailed):
    """The queue does not exist.

    A queue whose node is down raises a plain `TransferFailed`, although with the same code, `missing`.
    """


class Arrival(NamedTuple):
    """A message as the broker has delivered it, with its channel and delivery tag."""

    channel: int
    tag: int
    is_redelivered: bool
    message: RawMessage
    behind: int = 0  # how many messages are ready behind it; only `basic.get` reports that


class RawLink:
    """A connection to one of `servers`, which is opened at once. Use it from one thread.

    Messages that arrive are appended to `deliveries`, and publisher confirms to `confirms`. A background thread sends
    heartbeats. Methods raise BrokerUnavailable if the connection is lost, and TransferFailed if the broker refuses
    something.
    """

    def __init__(self, servers: Servers, name: str) -> None:
        self.deliveries: deque[Arrival] = deque()
        self.confirms: deque[Any] = deque()  # Ack, Nack and Return methods, in the order of their arrival
        self._lock = threading.RLock()
        self._closed = threading.Event()
        Retry(CONNECT_SECONDS, POLL_SECONDS, (BrokerUnavailable,)).call(lambda: self._connect(servers, name))
        threading.Thread(target=self._keep_alive, name=f"{name} heartbeats", daemon=True).start()

    def _connect(self, servers: Servers, name: str) -> None:
        """Reset the connection's state, and try once to connect and log in to the server that `servers` chooses."""
        self.server: Server = servers.choose()[0]
        self._closed.clear()
        self._in = b""  # received bytes
        self._at = 0  # the offset of the first unread one
        self._out = bytearray(frame.ProtocolHeader().marshal())  # bytes that wait to be sent
        self._channels: set[int] = set()  # the open ones
        self._is_writing = False
        self._alarm: tuple[float, str] | None = None  # since when the broker blocks this connection, and why
        self._heard_at = self._sent_at = time.monotonic()
        try:
            self._socket = socket.create_connection((self.server.host, self.server.port), servers.silence_seconds)
            self._log_in(servers, name)
        except (OSError, BrokerUnavailable) as error:
            servers.failed(self.server)
            with suppress(AttributeError):  # There may be no socket yet.
                self._socket.close()
            raise self._lost(error) if isinstance(error, OSError) else error from None
        servers.worked(self.server)

    def _log_in(self, servers: Servers, name: str) -> None:
        """Perform the TLS and AMQP handshakes, and open the virtual host."""
        server = self.server
        seconds = servers.connect_seconds
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if server.tls:
            context = servers.tls or ssl.create_default_context()
            self._socket = context.wrap_socket(self._socket, server_hostname=server.name or server.host)
        self._socket.settimeout(POLL_SECONDS)
        self._answer(0, seconds)  # the broker's connection.start
        client_properties = {
            "connection_name": name,
            "product": "rmqcluster",
            "capabilities": dict.fromkeys(_CAPABILITIES, True),
        }
        tune = self.call(
            0, spec.Connection.StartOk(client_properties, "PLAIN", f"\0{server.user}\0{server.password}"), seconds
        )
        self.properties_bytes_max = (tune.frame_max or FRAME_BYTES) - _OVERHEAD - _CONTENT.size
        self.send(0, spec.Connection.TuneOk(tune.channel_max, tune.frame_max or FRAME_BYTES, HEARTBEAT_SECONDS))
        self.call(0, spec.Connection.Open(server.vhost), seconds)

    @property
    def is_usable(self) -> bool:
        """Whether the connection is open, is not blocked by an alarm, and has not been interrupted in a write."""
        return not (self._closed.is_set() or self._alarm or self._is_writing)

    def close(self) -> None:
        """Close the connection. Never raises. The broker requeues what was not acknowledged."""
        if self.is_usable:
            with suppress(RmqclusterError):
                self._channels.clear()
                self.call(0, spec.Connection.Close(200, "", 0, 0), CLOSE_SECONDS)
        self._closed.set()
        with self._lock:
            self._socket.close()

    def open_channel(self) -> int:
        """Open a channel, and return its number."""
        channel = max(self._channels, default=0) + 1
        self._channels.add(channel)
        self.call(channel, spec.Channel.Open())
        return channel

    def is_open(self, channel: int) -> bool:
        return self.is_usable and channel in self._channels

    def close_channel(self, channel: int) -> None:
        """Close a channel, and discard all of `deliveries`. Never raises.

        Messages that are still on their way on that channel are dropped here, and requeued by the broker.
        """
        if channel in self._channels:
            self._channels.remove(channel)
            with suppress(RmqclusterError):
                if self.is_usable:
                    self.call(channel, spec.Channel.Close(200, "", 0, 0))
        self.deliveries.clear()

    def send(self, channel: int, method: Any) -> None:
        """Buffer a method. It is written by the next `flush`, or before the next wait."""
        self._out += frame.Method(channel, method).marshal()

    def call(self, channel: int, method: Any, seconds: float = ANSWER_SECONDS) -> Any:
        """Send a method, and return the broker's answer. Messages that arrive before it are put into `deliveries`."""
        self.send(channel, method)
        return self._answer(channel, seconds, method)

    def publish(self, channel: int, exchange: bytes, message: RawMessage) -> None:
        """Publish a message to `exchange` with its own routing key, and with the mandatory flag."""
        body = memoryview(message.body)
        chunk_bytes = self.properties_bytes_max
        self._put(spec.FRAME_METHOD, channel, _PUBLISH + b"\0\0" + sized(exchange) + sized(message.routing_key) + b"\1")
        self._put(spec.FRAME_HEADER, channel, _CONTENT.pack(spec.Basic.INDEX, 0, len(body)) + message.properties)
        for start in range(0, len(body), chunk_bytes):
            self._put(spec.FRAME_BODY, channel, body[start : start + chunk_bytes])

    def _put(self, kind: int, channel: int, payload: bytes | memoryview) -> None:
        """Buffer one frame, and flush the buffer if it is full."""
        self._out += b"".join((_FRAME.pack(kind, channel, len(payload)), payload, _END))
        if len(self._out) >= BUFFER_BYTES:
            self.flush()

    def flush(self) -> None:
        """Write all that is buffered. The connection counts as lost if the broker takes nothing for too long."""
        began_at = time.monotonic()
        with self._lock:
            self._is_writing = True
            while self._out:
                try:
                    del self._out[: self._socket.send(self._out)]
                    self._sent_at = time.monotonic()
                except TimeoutError:  # The broker may be saying why it has stopped reading, for example with an alarm.
                    while self._has_frame(0) and self._read():
                        pass
                    if time.monotonic() - max(began_at, self._sent_at) > ANSWER_SECONDS:
                        raise self._lost("it takes no more data") from None
                except OSError as error:
                    raise self._lost(error) from error
            self._is_writing = False

    def wait(self, seconds: float) -> bool:
        """Wait for the next delivery, confirm or other method. Return False if none has begun to arrive in time."""
        if not self._has_frame(None):
            self.flush()
        ends_at = time.monotonic() + seconds
        while self._has_frame(ends_at - time.monotonic()):
            if self._read():
                return True
        return False

    def _answer(self, channel: int, seconds: float, request: Any = None) -> Any:
        """Wait for the reply to the method `request` on this channel. Each delivery meanwhile restarts the timeout."""
        self.flush()
        ends_at = time.monotonic() + seconds
        while self._has_frame(ends_at - time.monotonic()):
            reply_channel, method = self._read() or (None, None)
            if isinstance(method, Arrival):
                ends_at = time.monotonic() + seconds
                if isinstance(request, spec.Basic.Get):
                    return method
            elif reply_channel == channel and method is not None:
                return method
        raise self._lost(f"no answer within {seconds:g} s")

    def _read(self) -> tuple[int, Any] | None:
        """Read and handle one method with its content. Return None for a heartbeat.

        Otherwise return its channel, and with it the `Arrival`, the method if it may be the reply to a call, or None.
        """
        try:
            return self._decoded(*self._frame())
        # The source of a migration may be any kind of server.
        except (LookupError, struct.error, ValueError, PikaError):
            raise self._lost("it does not speak AMQP 0-9-1") from None

    def _decoded(self, kind: int, channel: int, payload: bytes) -> tuple[int, Any] | None:
        """Decode and handle a frame for `_read`, reading the content frames that follow it."""
        if kind != spec.FRAME_METHOD:
            return None
        if payload[:4] in (_DELIVER, _GET_OK):
            delivery = self._delivery(channel, payload)
            if channel in self._channels:
                self.deliveries.append(delivery)
            return channel, delivery
        method = spec.methods[int.from_bytes(payload[:4])]()
        method.decode(payload, 4)
        if payload[:4] == _RETURN:
            self._content()  # Skip the returned message.
        return channel, self._handle(channel, method)

    def _handle(self, channel: int, method: Any) -> Any:
        """Act on a method that the broker sends of its own accord. Return any other method, as a possible reply."""
        if isinstance(method, spec.Connection.Close):
            with self._lock, suppress(OSError):
                self._socket.send(frame.Method(0, spec.Connection.CloseOk()).marshal())
            raise self._lost(method.reply_text)
        if isinstance(method, spec.Channel.Close):
            self.send(channel, spec.Channel.CloseOk())
            if channel in self._channels:
                self._channels.remove(channel)
                code = {404: "missing", 405: "locked"}.get(method.reply_code, "refused")
                reply = printable(str(method.reply_text))
                error_class = NoSuchQueue if reply.startswith(f"NOT_FOUND - {MISSING_QUEUE} ") else TransferFailed
                raise error_class(f"the broker says: {reply}", code)
        elif isinstance(method, spec.Connection.Blocked | spec.Connection.Unblocked):
            self._alarm = (time.monotonic(), method.reason) if isinstance(method, spec.Connection.Blocked) else None
        elif channel and channel not in self._channels:
            return method if isinstance(method, spec.Channel.CloseOk) else None
        elif isinstance(method, spec.Basic.Cancel):
            raise TransferFailed("the queue was deleted, or its member has stopped", "missing")
        elif isinstance(method, spec.Basic.Ack | spec.Basic.Nack | spec.Basic.Return):
            self.confirms.append(method)
        else:
            return method
        return None

    def _delivery(self, channel: int, payload: bytes) -> Arrival:
        """Parse the payload of a `basic.deliver` or `basic.get-ok`, and read the message that follows it."""
        # After the method's id and, in `basic.deliver`, the consumer tag, both have the delivery tag (8 bytes), the
        # redelivered flag (1 byte), and the exchange and routing key as short strings. `basic.get-ok` adds a count.
        tag_at = 5 + payload[4] if payload[:4] == _DELIVER else 4
        key_at = tag_at + 10 + payload[tag_at + 9]
        key_end = key_at + 1 + payload[key_at]
        message = RawMessage(payload[tag_at + 10 : key_at], payload[key_at + 1 : key_end], *self._content())
        tag = int.from_bytes(payload[tag_at : tag_at + 8])
        behind = int.from_bytes(payload[key_end:])
        return Arrival(channel, tag, bool(payload[tag_at + 8]), message, behind)

    def _content(self) -> tuple[bytes, bytearray]:
        """Read a message's header and body frames, and return its raw properties and its body.

        RabbitMQ writes the frames of a message in one piece, so no other frame comes between them.
        """
        header = self._frame()[2]
        body = bytearray()
        size = _CONTENT.unpack_from(header)[2]
        while len(body) < size:
            body += self._frame()[2]
        return header[_CONTENT.size :], body

    def _frame(self) -> tuple[int, int, bytes]:
        """Wait for the next frame, and return its type, channel and payload."""
        if not self._has_frame(ANSWER_SECONDS):
            raise self._lost("a message broke off")
        kind, channel, size = _FRAME.unpack_from(self._in, self._at)
        self._at += size + _OVERHEAD
        return kind, channel, self._in[self._at - size - 1 : self._at - 1]

    def _has_frame(self, seconds: float | None) -> bool:
        """Receive until a whole frame is buffered, and return True. Return False after `seconds` of silence.

        With None, only look at the buffer.
        """
        silent_since = None
        while (buffered := len(self._in) - self._at) < _OVERHEAD or (
            buffered < _FRAME.unpack_from(self._in, self._at)[2] + _OVERHEAD
        ):
            if seconds is None:
                return False
            silent_since = silent_since or time.monotonic()
            if self._receive():
                silent_since = None
            elif time.monotonic() - silent_since >= seconds:
                return False
        return True

    def _receive(self) -> bool:
        """Read from the socket once, and tell whether anything came.

        Raises BrokerUnavailable if the broker has missed its heartbeats, and TransferFailed if an alarm lasts too long.
        """
        if self._closed.is_set():
            raise self._lost("it has ended")
        if self._alarm and time.monotonic() - self._alarm[0] > ALARM_SECONDS:
            message = f"an alarm stops all publishers ({printable(str(self._alarm[1]))}); free memory or disk space"
            raise TransferFailed(message, "alarm")
        try:
            with self._lock:
                self._beat()
                data = self._socket.recv(BUFFER_BYTES)
        except TimeoutError:
            if time.monotonic() - self._heard_at > 3 * HEARTBEAT_SECONDS:
                raise self._lost("the broker is silent") from None
            return False
        except OSError as error:
            raise self._lost(error) from error
        if not data:
            raise self._lost("the broker has closed it")
        self._in = self._in[self._at :] + data
        self._at = 0
        self._heard_at = time.monotonic()
        return True

    def _beat(self) -> None:
        """Send a heartbeat if one is due, unless it would land in the middle of a half-written frame."""
        if not self._is_writing and time.monotonic() - self._sent_at > HEARTBEAT_SECONDS / 4:
            self._sent_at = time.monotonic()
            with suppress(OSError):  # The next read will notice the failure.
                self._socket.send(frame.Heartbeat().marshal())

    def _keep_alive(self) -> None:
        """Send heartbeats from a background thread, because the owner may be busy elsewhere for minutes."""
        while not self._closed.wait(1.0):
            with self._lock:
                self._beat()

    def _lost(self, reason: object) -> BrokerUnavailable:
        """Mark the connection as closed, and return the error to raise."""
        self._closed.set()
        return BrokerUnavailable(f"no connection to {self.server}: {printable(str(reason))}")
