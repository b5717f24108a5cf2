"""Keeps one connection open to any of the servers, on a thread of its own.

Only received bytes count as life: TCP takes minutes to notice a stopped process, a host without power or a dead cable.
Pings have their own channel, because the broker may keep the other one waiting for a queue.
"""

import logging
import math
import os
import ssl
import threading
import time
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import Any, Protocol

import pika
from pika import exceptions as amqp
from pika.adapters.select_connection import IOLoop
from pika.channel import Channel

from rmqcluster.base.retry import Retry
from rmqcluster.client import lifecycle
from rmqcluster.client.errors import Forked, Refused
from rmqcluster.client.liveness import TICK_SECONDS, Departures, Liveness
from rmqcluster.client.pika_connection import PikaConnection
from rmqcluster.client.pika_errors import in_words
from rmqcluster.client.server import DEFAULT_TIMEOUTS, ConnectionTimeouts, Server
from rmqcluster.client.servers import FailedLogins, Servers

log = logging.getLogger("rmqcluster.client")

STALL_SECONDS = 1.0  # without a tick: the process was stopped, or another thread held the GIL
POLL_SECONDS = 0.005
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

    def __init__(
        self,
        servers: Servers,
        owner: ChannelUser,
        name: str,
        backlog: Callable[[], int] = lambda: 0,
        *,
        may_leave_early: bool = False,
    ) -> None:
        """`backlog` counts the messages that the owner has yet to send and that have no future.

        With `may_leave_early`, it does not wait out the grace period for a silent server.
        """
        self._may_leave_early = may_leave_early
        self._departures = Departures()
        self._backlog, self._pid = backlog, os.getpid()
        self._servers, self._owner, self._name = servers, owner, name
        self._loop = IOLoop()
        self._amqp: PikaConnection | None = None
        self._server: Server | None = None
        self._channel: Channel | None = None
        self._ping_channel: Channel | None = None
        self._liveness: Liveness | None = None
        self._closing = self._blocked = self._hurries = self._uploads = False
        self._expected: BaseException | None = None
        self._logins = FailedLogins(servers)
        self._awake = threading.Event()
        self._ticked_at = time.monotonic()
        self._stalled_at = self._blocked_at = self._flushed_at = -math.inf
        self._thread = threading.Thread(target=self._run, name=f"rmqcluster {name}", daemon=True)
        self._thread.start()
        lifecycle.connections.add(self)
        lifecycle.on_fork(self._disown)

    @property
    def server(self) -> Server | None:
        """Where it is connected to now."""
        return self._server if self._channel is not None else None

    @property
    def is_blocked(self) -> bool:
        """An alarm stops publishers; what is sent now waits in the memory of this process."""
        return self._blocked

    @property
    def is_silent(self) -> bool:
        """Is it waiting out the grace period for a server that has stopped answering?"""
        liveness = self._liveness
        return liveness is not None and liveness.is_overdue

    @property
    def is_inherited(self) -> bool:
        """Is this a forked child, where the connection's thread does not exist?"""
        return self._pid != os.getpid()

    def check_process(self) -> None:
        """Raises `Forked` in a forked child."""
        if self.is_inherited:
            raise Forked(f"{self._name} belongs to process {self._pid}; create a new one after the fork")

    def _disown(self) -> None:
        """A child that kept the socket open would hide its parent's death from the broker."""
        self._channel = None
        if self._amqp is not None:
            self._amqp.release_socket()

    def has_read(self, sent_at: float) -> bool:
        """Is the broker known to have read all that was sent until then?"""
        liveness = self._liveness
        return liveness is not None and liveness.read_until >= sent_at

    @property
    def is_fresh(self) -> bool:
        """False after a stall of this process, until the broker has shown that it kept the connection."""
        return time.monotonic() - self._ticked_at < STALL_SECONDS and self.has_read(self._stalled_at)

    def await_fresh(self, seconds: float) -> bool:
        """Wait until it is fresh or lost, which also lets its thread catch up. False if neither happened in time."""
        return self.is_fresh or Retry(seconds, POLL_SECONDS).until(lambda: self.is_fresh or self._channel is None)

    def flush(self, seconds: float) -> int:
        """Wait until the broker has read what the owner has queued. Returns the backlog that is left."""
        ends_at = time.monotonic() + seconds
        Retry(seconds, POLL_SECONDS).until(lambda: not self._backlog())
        began_at = time.monotonic()
        self._loop.add_callback_threadsafe(self._flush)

        def is_over() -> bool:
            is_read = self._flushed_at >= began_at and self.has_read(self._flushed_at)
            return is_read or self._channel is None or self._blocked

        Retry(max(0.0, ends_at - began_at), POLL_SECONDS).until(is_over)
        return self._backlog()

    def wake(self) -> None:
        """Have `serve` called soon on the connection's thread. Any thread may call this."""
        if not self._awake.is_set():
            self._awake.set()
            self._loop.add_callback_threadsafe(self._serve)

    def close(self, seconds: float) -> None:
        """Ends the connection in order, and the thread; after so many seconds it is left to itself."""
        if self.is_inherited:
            return
        lifecycle.connections.discard(self)
        self._loop.add_callback_threadsafe(self._close)
        self._thread.join(seconds)

    # ---- all below runs on the connection's thread ----

    def leave(self, why: str) -> None:
        """Go on elsewhere, unless an alarm blocks publishers: it does so on every server."""
        if self._amqp is not None and not self._blocked:
            self._departures.add(time.monotonic())
            self._amqp.give_up(why)

    @property
    def leaves_early(self) -> bool:
        """May it leave its server now without waiting out the grace period?"""
        return self._may_leave_early and not self._departures.are_frequent(time.monotonic())

    @property
    def delayed_at(self) -> float:
        """When answers were last held up by an alarm, a stall of this process, or a download in front of them."""
        return max(self._blocked_at, self._stalled_at, self._amqp.downloaded_at if self._amqp is not None else 0.0)

    def note_upload(self) -> None:
        """For the owner's `tick`: pings may be waiting behind a large message."""
        self._uploads = True

    def hurry(self) -> None:
        """For the owner's `lost`: one message was the cause, so the next channel need not wait."""
        self._hurries = True

    def expect(self, reason: BaseException) -> None:
        """For the owner's `lost`: this end of the channel answers its question, so it is worth no warning."""
        self._expected = reason

    def _flush(self) -> None:
        self._owner.serve()
        self._flushed_at = time.monotonic()
        self._ping()

    def _run(self) -> None:
        self._look_for_a_server()
        self._loop.call_later(TICK_SECONDS, self._tick)
        self._loop.start()
        self._loop.close()

    def _serve(self) -> None:
        self._awake.clear()
        if self._amqp is None:
            self._owner.serve()
        else:
            self._amqp.batched(self._owner.serve)

    def _look_for_a_server(self) -> None:
        """Names are looked up on a thread that may hang in the resolver without anybody waiting for it."""
        hurries, self._hurries = self._hurries, False

        def choose() -> None:
            server, pause = self._servers.choose()
            connect = partial(self._connect, server)
            self._loop.add_callback_threadsafe(lambda: self._loop.call_later(0 if hurries else pause, connect))

        threading.Thread(target=choose, name=f"rmqcluster {self._name} names", daemon=True).start()

    def _connect(self, server: Server) -> None:
        if self._closing:
            return
        self._server, timeouts = server, self._servers.timeouts(server)
        self._amqp = PikaConnection(
            parameters(server, self._name, self._servers.tls, timeouts),
            on_open_callback=partial(self._on_open, timeouts),
            on_open_error_callback=self._on_failure,
            on_close_callback=self._on_end,
            custom_ioloop=self._loop,
        )

    def _on_open(self, timeouts: ConnectionTimeouts, connection: PikaConnection) -> None:
        self._liveness = Liveness(timeouts)
        self._logins = FailedLogins(self._servers)
        connection.add_on_connection_blocked_callback(partial(self._on_blocked, True))
        connection.add_on_connection_unblocked_callback(partial(self._on_blocked, False))
        self._open_channel(connection)
        self._ping_channel = connection.channel()

    def _open_channel(self, connection: PikaConnection) -> None:
        self._hurries = False
        if connection.is_open:
            connection.channel(on_open_callback=self._on_channel)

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
            level = logging.DEBUG if reason is self._expected else logging.WARNING
            log.log(level, "%s: a channel to %s ended: %s", self._name, self._server, in_words(reason))
            pauses = isinstance(reason, amqp.ChannelClosedByBroker) and not self._hurries
            self._loop.call_later(AGAIN_SECONDS if pauses else 0, partial(self._open_channel, self._amqp))

    def _on_failure(self, connection: PikaConnection, reason: Exception) -> None:
        assert self._server is not None, "a failure follows a try"
        if refusal := self._logins.add(self._server, reason):
            self._owner.refused(refusal)
        self._on_end(connection, reason)

    def _on_end(self, connection: PikaConnection, reason: Exception) -> None:
        """Could not be opened, or was lost."""
        assert self._server is not None, "an end follows a try"
        self._amqp, self._liveness, self._blocked = None, None, False
        if self._channel is not None:
            self._channel = None
            self._owner.lost(reason)
        if self._closing:
            self._loop.stop()
            return
        level = logging.WARNING if self._servers.failed(self._server) else logging.DEBUG
        log.log(level, "%s: no connection to %s: %s; going on elsewhere", self._name, self._server, in_words(reason))
        self._look_for_a_server()

    def _on_blocked(self, blocked: bool, connection: PikaConnection, frame: Any) -> None:
        self._blocked = blocked
        words = f"takes no messages ({frame.method.reason})" if blocked else "takes messages again"
        log.warning("%s: %s %s", self._name, self._server, words)

    def _tick(self) -> None:
        now = time.monotonic()
        seconds = now - self._ticked_at
        if seconds >= STALL_SECONDS:
            self._stalled_at = now
        if self._blocked:
            self._blocked_at = now
        self._ticked_at, self._uploads = now, False  # after `_stalled_at`, or another thread could miss the stall
        self._owner.tick()
        if self._amqp is not None and self._liveness is not None:
            heard, self._amqp.has_heard = self._amqp.has_heard, False
            can_answer = not (self._blocked or self._uploads or self._closing)
            if why := self._liveness.tick(seconds, heard=heard, can_answer=can_answer, leaves_early=self.leaves_early):
                self._liveness = None
                self._departures.add(now)
                self._amqp.give_up(why)
        self._ping()
        self._loop.call_later(TICK_SECONDS, self._tick)

    def _ping(self) -> None:
        """AMQP has no ping. `basic.qos` needs no permission, and a member answers it without its peers."""
        liveness, channel = self._liveness, self._ping_channel
        if liveness and channel is not None and channel.is_open and liveness.ping(time.monotonic(), self._flushed_at):
            channel.basic_qos(callback=lambda _: liveness.pong())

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


def forget_subscriptions(channel: Channel) -> None:
    """Before a channel is closed: pika would cancel its consumers first, and the broker give later messages of a queue
    with a single active consumer to the next one before it has back what this one holds.
    """
    channel._consumers.clear()


def parameters(
    server: Server, name: str, context: ssl.SSLContext | None, timeouts: ConnectionTimeouts = DEFAULT_TIMEOUTS
) -> pika.ConnectionParameters:
    tls = pika.SSLOptions(context or ssl.create_default_context(), server.name or server.host) if server.tls else None
    return pika.ConnectionParameters(
        server.host,
        server.port,
        server.vhost,
        pika.PlainCredentials(server.user, server.password),
        heartbeat=timeouts.heartbeat_seconds,
        socket_timeout=timeouts.tcp_seconds,
        stack_timeout=timeouts.connect_seconds,
        ssl_options=tls,
        client_properties={"connection_name": name},
    )


def blocking_parameters(
    servers: Servers, server: Server, name: str, *, holds_messages: bool = False
) -> pika.ConnectionParameters:
    """For a brief `BlockingConnection`. It cannot ping, so only a short heartbeat shows that its server hangs.

    One that `holds_messages` gets a heartbeat that outlasts a stall, because its end returns them to their queue.
    """
    timeouts = servers.timeouts(server)
    limit = timeouts.grace_seconds if holds_messages else timeouts.silence_seconds
    heartbeat = max(1, int(min(timeouts.heartbeat_seconds, limit)))
    return parameters(server, name, servers.tls, replace(timeouts, heartbeat_seconds=heartbeat))
