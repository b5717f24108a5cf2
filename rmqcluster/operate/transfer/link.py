"""An AMQP connection that leaves messages undecoded, and reads from its socket only when it is asked to.

pika encodes the methods. Its connections are not used: they read whatever the broker sends, so that only a number of
messages limits their memory, and they decode every header.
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

CONNECT_SECONDS, ANSWER_SECONDS, ALARM_SECONDS, CLOSE_SECONDS, POLL_SECONDS = 15.0, 60.0, 20.0, 5.0, 0.1
HEARTBEAT_SECONDS = 10
BUFFER_BYTES = 64 * 1024
FRAME_BYTES = 128 * 1024  # where the broker sets no limit
_FRAME, _CONTENT = struct.Struct(">BHI"), struct.Struct(">HHQ")
_END, _OVERHEAD = b"\xce", _FRAME.size + 1
_DELIVER, _GET_OK, _RETURN, _PUBLISH = (
    method.INDEX.to_bytes(4) for method in (spec.Basic.Deliver, spec.Basic.GetOk, spec.Basic.Return, spec.Basic.Publish)
)
_CAPABILITIES = ("basic.nack", "connection.blocked", "consumer_cancel_notify", "authentication_failure_close")


class TransferFailed(RmqclusterError):
    """The broker did not take or give a message.

    `code` tells programs why: full, missing, alarm, locked, too_large, shared, no_room, silent or refused.
    """

    def __init__(self, words: str, code: str = "refused") -> None:
        super().__init__(words)
        self.code = code


class NoSuchQueue(TransferFailed):
    """It does not exist. One whose node is down has the code `missing` too."""


class Arrival(NamedTuple):
    channel: int
    tag: int
    is_redelivered: bool
    message: RawMessage
    behind: int = 0  # how many wait behind it; only `basic.get` says


class RawLink:
    """For one thread. Methods raise BrokerUnavailable if the connection is lost, and TransferFailed."""

    def __init__(self, servers: Servers, name: str) -> None:
        self.deliveries: deque[Arrival] = deque()
        self.confirms: deque[Any] = deque()  # Ack, Nack and Return, in their order
        self._lock, self._closed = threading.RLock(), threading.Event()
        Retry(CONNECT_SECONDS, POLL_SECONDS, (BrokerUnavailable,)).call(lambda: self._connect(servers, name))
        threading.Thread(target=self._keep_alive, name=f"{name} heartbeats", daemon=True).start()

    def _connect(self, servers: Servers, name: str) -> None:
        self.server: Server = servers.choose()[0]
        self._closed.clear()
        self._in, self._at, self._out = b"", 0, bytearray(frame.ProtocolHeader().marshal())
        self._channels: set[int] = set()
        self._is_writing = False
        self._alarm: tuple[float, str] | None = None
        self._heard_at = self._sent_at = time.monotonic()
        try:
            self._socket = socket.create_connection((self.server.host, self.server.port), servers.silence_seconds)
            self._log_in(servers, name)
        except (OSError, BrokerUnavailable) as error:
            servers.failed(self.server)
            with suppress(AttributeError):  # no socket was opened
                self._socket.close()
            raise self._lost(error) if isinstance(error, OSError) else error from None
        servers.worked(self.server)

    def _log_in(self, servers: Servers, name: str) -> None:
        server, seconds = self.server, servers.connect_seconds
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if server.tls:
            context = servers.tls or ssl.create_default_context()
            self._socket = context.wrap_socket(self._socket, server_hostname=server.name or server.host)
        self._socket.settimeout(POLL_SECONDS)
        self._answer(0, seconds)
        about = {"connection_name": name, "product": "rmqcluster", "capabilities": dict.fromkeys(_CAPABILITIES, True)}
        tune = self.call(0, spec.Connection.StartOk(about, "PLAIN", f"\0{server.user}\0{server.password}"), seconds)
        self.properties_bytes_max = (tune.frame_max or FRAME_BYTES) - _OVERHEAD - _CONTENT.size
        self.send(0, spec.Connection.TuneOk(tune.channel_max, tune.frame_max or FRAME_BYTES, HEARTBEAT_SECONDS))
        self.call(0, spec.Connection.Open(server.vhost), seconds)

    @property
    def is_usable(self) -> bool:
        """False once it is lost, while an alarm blocks it, and after a write was interrupted."""
        return not (self._closed.is_set() or self._alarm or self._is_writing)

    def close(self) -> None:
        """Never raises. The broker takes back what was not acknowledged."""
        if self.is_usable:
            with suppress(RmqclusterError):
                self._channels.clear()
                self.call(0, spec.Connection.Close(200, "", 0, 0), CLOSE_SECONDS)
        self._closed.set()
        with self._lock:
            self._socket.close()

    def open_channel(self) -> int:
        channel = max(self._channels, default=0) + 1
        self._channels.add(channel)
        self.call(channel, spec.Channel.Open())
        return channel

    def close_channel(self, channel: int) -> None:
        """Never raises. What is still on its way is dropped here, and taken back by the broker."""
        if channel in self._channels:
            self._channels.remove(channel)
            with suppress(RmqclusterError):
                if self.is_usable:
                    self.call(channel, spec.Channel.Close(200, "", 0, 0))
        self.deliveries.clear()

    def send(self, channel: int, method: Any) -> None:
        """It is written with the next `flush`, or before the next wait."""
        self._out += frame.Method(channel, method).marshal()

    def call(self, channel: int, method: Any, seconds: float = ANSWER_SECONDS) -> Any:
        """The broker's answer. Messages that arrive before it are in `deliveries`."""
        self.send(channel, method)
        return self._answer(channel, seconds, method)

    def publish(self, channel: int, exchange: bytes, message: RawMessage) -> None:
        """As mandatory."""
        body, step = memoryview(message.body), self.properties_bytes_max
        self._put(spec.FRAME_METHOD, channel, _PUBLISH + b"\0\0" + sized(exchange) + sized(message.routing_key) + b"\1")
        self._put(spec.FRAME_HEADER, channel, _CONTENT.pack(spec.Basic.INDEX, 0, len(body)) + message.properties)
        for start in range(0, len(body), step):
            self._put(spec.FRAME_BODY, channel, body[start : start + step])

    def _put(self, kind: int, channel: int, payload: bytes | memoryview) -> None:
        self._out += b"".join((_FRAME.pack(kind, channel, len(payload)), payload, _END))
        if len(self._out) >= BUFFER_BYTES:
            self.flush()

    def flush(self) -> None:
        began_at = time.monotonic()
        with self._lock:
            self._is_writing = True
            while self._out:
                try:
                    del self._out[: self._socket.send(self._out)]
                    self._sent_at = time.monotonic()
                except TimeoutError:  # it may be saying why it reads no more
                    while self._has_frame(0) and self._read():
                        pass
                    if time.monotonic() - max(began_at, self._sent_at) > ANSWER_SECONDS:
                        raise self._lost("it takes no more data") from None
                except OSError as error:
                    raise self._lost(error) from error
            self._is_writing = False

    def wait(self, seconds: float) -> bool:
        """For the next delivery, confirm or other method. False if none has begun to arrive in time."""
        if not self._has_frame(None):
            self.flush()
        ends_at = time.monotonic() + seconds
        while self._has_frame(ends_at - time.monotonic()):
            if self._read():
                return True
        return False

    def _answer(self, channel: int, seconds: float, asked: Any = None) -> Any:
        self.flush()
        ends_at = time.monotonic() + seconds
        while self._has_frame(ends_at - time.monotonic()):
            number, method = self._read() or (None, None)
            if isinstance(method, Arrival):
                ends_at = time.monotonic() + seconds
                if isinstance(asked, spec.Basic.Get):
                    return method
            elif number == channel and method is not None:
                return method
        raise self._lost(f"no answer within {seconds:g} s")

    def _read(self) -> tuple[int, Any] | None:
        """One method with its content: its channel, and itself if it may answer a call. None for a heartbeat."""
        try:
            return self._decoded(*self._frame())
        except (LookupError, struct.error, ValueError, PikaError):  # a migration's source may be anything
            raise self._lost("it does not speak AMQP 0-9-1") from None

    def _decoded(self, kind: int, channel: int, payload: bytes) -> tuple[int, Any] | None:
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
            self._content()
        return channel, self._handle(channel, method)

    def _handle(self, channel: int, method: Any) -> Any:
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
                failure = NoSuchQueue if reply.startswith(f"NOT_FOUND - {MISSING_QUEUE} ") else TransferFailed
                raise failure(f"the broker says: {reply}", code)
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
        at = 5 + payload[4] if payload[:4] == _DELIVER else 4  # behind the consumer's tag
        key_at = at + 10 + payload[at + 9]
        end = key_at + 1 + payload[key_at]
        message = RawMessage(payload[at + 10 : key_at], payload[key_at + 1 : end], *self._content())
        tag, behind = int.from_bytes(payload[at : at + 8]), int.from_bytes(payload[end:])
        return Arrival(channel, tag, bool(payload[at + 8]), message, behind)

    def _content(self) -> tuple[bytes, bytearray]:
        """RabbitMQ writes the frames of a message in one piece."""
        header, body = self._frame()[2], bytearray()
        size = _CONTENT.unpack_from(header)[2]
        while len(body) < size:
            body += self._frame()[2]
        return header[_CONTENT.size :], body

    def _frame(self) -> tuple[int, int, bytes]:
        if not self._has_frame(ANSWER_SECONDS):
            raise self._lost("a message broke off")
        kind, channel, size = _FRAME.unpack_from(self._in, self._at)
        self._at += size + _OVERHEAD
        return kind, channel, self._in[self._at - size - 1 : self._at - 1]

    def _has_frame(self, seconds: float | None) -> bool:
        """Is a whole one in the buffer, at the latest after so many seconds of silence? None: without reading."""
        silent_since = None
        while (have := len(self._in) - self._at) < _OVERHEAD or (
            have < _FRAME.unpack_from(self._in, self._at)[2] + _OVERHEAD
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
        if self._closed.is_set():
            raise self._lost("it has ended")
        if self._alarm and time.monotonic() - self._alarm[0] > ALARM_SECONDS:
            words = f"an alarm stops all publishers ({printable(str(self._alarm[1]))}); free memory or disk space"
            raise TransferFailed(words, "alarm")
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
        self._in, self._at, self._heard_at = self._in[self._at :] + data, 0, time.monotonic()
        return True

    def _beat(self) -> None:
        """Never into the middle of a frame."""
        if not self._is_writing and time.monotonic() - self._sent_at > HEARTBEAT_SECONDS / 4:
            self._sent_at = time.monotonic()
            with suppress(OSError):  # the next read finds out
                self._socket.send(frame.Heartbeat().marshal())

    def _keep_alive(self) -> None:
        """Its owner may be busy elsewhere for minutes."""
        while not self._closed.wait(1.0):
            with self._lock:
                self._beat()

    def _lost(self, why: object) -> BrokerUnavailable:
        self._closed.set()
        return BrokerUnavailable(f"no connection to {self.server}: {printable(str(why))}")
