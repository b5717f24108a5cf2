"""Keeps one connection open to any of the servers, on a thread of its own.

Only received bytes count as life: TCP takes minutes to notice a stopped process, a host without power or a dead cable.
A broker sends a heartbeat every second, also while it blocks publishers.
"""

import logging
import ssl
import struct
import threading
import time
from functools import partial
from typing import Any, Protocol

import pika
from pika import exceptions as amqp
from pika.adapters.select_connection import IOLoop, SelectConnection
from pika.channel import Channel

from rmqcluster.client.errors import Refused
from rmqcluster.client.pika_errors import in_words
from rmqcluster.client.server import Server
from rmqcluster.client.servers import FailedLogins, Servers

log = logging.getLogger("rmqcluster.client")

HEARTBEAT_SECONDS = 2  # the broker then sends every second
CONNECT_SECONDS = 1.0
TICK_SECONDS = 0.1
AGAIN_SECONDS = 0.5  # until the next channel on a connection whose broker closed the last one
ACCESS_REFUSED, NOT_FOUND, PRECONDITION_FAILED = 403, 404, 406


class ChannelUser(Protocol):
    """What a publisher or consumer does on the connection's thread."""

    def opened(self, channel: Channel) -> None: ...

    def lost(self, reason: BaseException) -> None:
        """The channel has ended, with all that was under way on it."""

    def refused(self, error: Refused) -> None:
        """A server refuses the login and no other takes it. It is tried again, but callers that wait should know."""

    def serve(self) -> None:
        """`wake` was called."""

    def tick(self) -> None:
        """Ten times a second, with or without a channel."""


class Connection:
    """Opens, and opens again wherever it works, until `close`."""

    def __init__(self, servers: Servers, owner: ChannelUser, name: str) -> None:
        self._servers, self._owner, self._name = servers, owner, name
        self._loop = IOLoop()
        self._amqp: _Amqp | None = None
        self._server: Server | None = None
        self._channel: Channel | None = None
        self._closing = self._blocked = False
        self._logins = FailedLogins(servers)
        self._awake = threading.Event()
        self._received, self._silent_seconds, self._ticked_at = 0, 0.0, 0.0
        self._thread = threading.Thread(target=self._run, name=f"rmqcluster {name}", daemon=True)
        self._thread.start()

    @property
    def server(self) -> Server | None:
        """Where it is connected to now."""
        return self._server if self._channel is not None else None

    @property
    def is_blocked(self) -> bool:
        """An alarm stops publishers; what is sent now waits in the memory of this process."""
        return self._blocked

    def wake(self) -> None:
        """Have `serve` called soon on the connection's thread. Any thread may call this."""
        if not self._awake.is_set():
            self._awake.set()
            self._loop.add_callback_threadsafe(self._serve)

    def close(self, seconds: float) -> None:
        """Ends the connection in order, and the thread; after so many seconds it is left to itself."""
        self._loop.add_callback_threadsafe(self._close)
        self._thread.join(seconds)

    # ---- all below runs on the connection's thread ----

    def leave(self, why: str) -> None:
        """Go on elsewhere, unless an alarm blocks publishers: it does so on every server."""
        if self._amqp is not None and not self._blocked:
            self._amqp.give_up(why)

    def _run(self) -> None:
        self._look_for_a_server()
        self._loop.call_later(TICK_SECONDS, self._tick)
        self._loop.start()
        self._loop.close()

    def _serve(self) -> None:
        self._awake.clear()
        self._owner.serve()

    def _look_for_a_server(self) -> None:
        """Names are looked up on a thread that may hang in the resolver without anybody waiting for it."""

        def choose() -> None:
            server, pause = self._servers.choose()
            self._loop.add_callback_threadsafe(lambda: self._loop.call_later(pause, partial(self._connect, server)))

        threading.Thread(target=choose, name=f"rmqcluster {self._name} names", daemon=True).start()

    def _connect(self, server: Server) -> None:
        if self._closing:
            return
        self._server, self._received, self._silent_seconds = server, 0, 0.0
        self._amqp = _Amqp(
            parameters(server, self._name, self._servers.tls),
            on_open_callback=self._on_open,
            on_open_error_callback=self._on_failure,
            on_close_callback=self._on_end,
            custom_ioloop=self._loop,
        )

    def _on_open(self, connection: "_Amqp") -> None:
        self._logins = FailedLogins(self._servers)
        connection.add_on_connection_blocked_callback(partial(self._on_blocked, True))
        connection.add_on_connection_unblocked_callback(partial(self._on_blocked, False))
        self._open_channel()

    def _open_channel(self) -> None:
        if self._amqp is not None and self._amqp.is_open:
            self._amqp.channel(on_open_callback=self._on_channel)

    def _on_channel(self, channel: Channel) -> None:
        assert self._server is not None, "a channel belongs to a connection"
        self._servers.worked(self._server)
        self._channel = channel
        channel.add_on_close_callback(self._on_channel_end)
        self._owner.opened(channel)

    def _on_channel_end(self, channel: Channel, reason: Exception) -> None:
        """The connection may still be good: then a new channel follows."""
        if channel is not self._channel:
            return
        self._channel = None
        self._owner.lost(reason)
        if self._closing:
            return
        if self._amqp is not None and self._amqp.is_open:
            log.warning("%s: a channel to %s ended: %s", self._name, self._server, in_words(reason))
            by_broker = isinstance(reason, amqp.ChannelClosedByBroker)
            self._loop.call_later(AGAIN_SECONDS if by_broker else 0, self._open_channel)

    def _on_failure(self, connection: "_Amqp", reason: Exception) -> None:
        assert self._server is not None, "a failure follows a try"
        if refusal := self._logins.add(self._server, reason):
            self._owner.refused(refusal)
        self._on_end(connection, reason)

    def _on_end(self, connection: "_Amqp", reason: Exception) -> None:
        """Could not be opened, or was lost."""
        assert self._server is not None, "an end follows a try"
        self._amqp, self._blocked = None, False
        if self._channel is not None:
            self._channel = None
            self._owner.lost(reason)
        if self._closing:
            self._loop.stop()
            return
        level = logging.WARNING if self._servers.failed(self._server) else logging.DEBUG
        log.log(level, "%s: no connection to %s: %s; going on elsewhere", self._name, self._server, in_words(reason))
        self._look_for_a_server()

    def _on_blocked(self, blocked: bool, connection: "_Amqp", frame: Any) -> None:
        self._blocked = blocked
        words = f"takes no messages ({frame.method.reason})" if blocked else "takes messages again"
        log.warning("%s: %s %s", self._name, self._server, words)

    def _tick(self) -> None:
        """A thread that could not run has heard nothing, which is not silence: a tick counts for two at most."""
        now = time.monotonic()
        since, self._ticked_at = now - (self._ticked_at or now), now
        if self._amqp is not None and self._amqp.is_open:
            heard = self._amqp.bytes_received != self._received
            self._received = self._amqp.bytes_received
            self._silent_seconds = 0.0 if heard else self._silent_seconds + min(since, 2 * TICK_SECONDS)
            if self._silent_seconds > self._servers.silence_seconds:
                self._silent_seconds = 0.0
                self._amqp.give_up(f"silent for {self._servers.silence_seconds:g} s")
        self._owner.tick()
        self._loop.call_later(TICK_SECONDS, self._tick)

    def _close(self) -> None:
        self._closing = True
        if self._amqp is None:
            self._loop.stop()
        elif self._amqp.is_open:
            self._owner.serve()  # what was settled or said until now
            if self._channel is not None:
                forget_subscriptions(self._channel)
            self._amqp.close()
        else:
            self._amqp.give_up("closed")


class _Amqp(SelectConnection):  # type: ignore[misc]  # pika has no types
    def give_up(self, why: str) -> None:
        """End it without a word to a server that would not hear it."""
        self._terminate_stream(amqp.StreamLostError(why))

    def _read_frame(self) -> Any:
        """A message whose properties pika cannot decode arrives without them, or it would end every connection."""
        try:
            return super()._read_frame()
        except (RecursionError, ValueError, OverflowError, OSError, amqp.InvalidFieldTypeException) as error:
            if self._frame_buffer[0] != pika.spec.FRAME_HEADER:
                raise
            log.warning("the properties of a message cannot be read, and are left out: %r", error)
            _, channel, size, _, body_size = struct.unpack_from(">BHLLQ", self._frame_buffer)
            consumed = pika.spec.FRAME_HEADER_SIZE + size + pika.spec.FRAME_END_SIZE
            return consumed, pika.frame.Header(channel, body_size, pika.BasicProperties())


def forget_subscriptions(channel: Channel) -> None:
    """Before a channel is closed: pika would cancel its consumers first, and the broker give later messages of a queue
    with a single active consumer to the next one before it has back what this one holds.
    """
    channel._consumers.clear()


def parameters(server: Server, name: str, context: ssl.SSLContext | None) -> pika.ConnectionParameters:
    tls = pika.SSLOptions(context or ssl.create_default_context(), server.name or server.host) if server.tls else None
    return pika.ConnectionParameters(
        server.host,
        server.port,
        server.vhost,
        pika.PlainCredentials(server.user, server.password),
        heartbeat=HEARTBEAT_SECONDS,
        socket_timeout=CONNECT_SECONDS,
        stack_timeout=CONNECT_SECONDS,
        ssl_options=tls,
        client_properties={"connection_name": name},
    )
