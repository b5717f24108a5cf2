"""Keeps one AMQP connection open to any of the servers, on a thread of its own.

Each publisher, consumer and bus is the *owner* of one `Connection`, and gets its callbacks (`ChannelUser`).

Only received bytes prove that a server is alive, because TCP takes minutes to notice a stopped process, a host without
power or a dead cable. So the connection pings its server (`liveness.py`). Pings have their own channel, because the
broker may keep the owner's channel waiting for a queue.

The *grace period* here is how long a client waits for a silent server before it leaves, which is 15 s by default. It
has nothing to do with the cluster's grace period.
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

# A gap of this length between two ticks is a *stall*: the process was stopped, or another thread held the GIL.
STALL_SECONDS = 1.0
POLL_SECONDS = 0.005
AGAIN_SECONDS = 0.5  # the pause before opening a new channel, after the broker has closed the last one

# AMQP reply codes.
ACCESS_REFUSED = 403
NOT_FOUND = 404
PRECONDITION_FAILED = 406


class ChannelUser(Protocol):
    """The callbacks of a connection's owner. All of them run on the connection's thread."""

    def opened(self, channel: Channel) -> None:
        """Start using a channel that has just been opened."""

    def lost(self, reason: BaseException) -> None:
        """Handle the end of the channel, and of everything that was in progress on it."""

    def refused(self, error: Refused) -> None:
        """Handle a login that one server has refused and no other has accepted.

        The connection keeps trying, but callers that are waiting should be told.
        """

    def serve(self) -> None:
        """Send what other threads have queued. This is called after a `wake`, and before a flush or a close."""

    def tick(self) -> None:
        """Do periodic work. This is called ten times a second, whether or not a channel is open."""


class Connection:
    """A connection with one channel for its owner. Until `close`, it reconnects to whichever server works."""

    def __init__(
        self,
        servers: Servers,
        owner: ChannelUser,
        name: str,
        backlog: Callable[[], int] = lambda: 0,
        *,
        may_leave_early: bool = False,
        start: bool = True,
    ) -> None:
        """Prepare the connection, and `start` it unless the owner has to store it first.

        `backlog` returns the number of messages that the owner has yet to send and that have no future. With
        `may_leave_early`, the connection leaves a silent server without waiting for the whole grace period.
        """
        self._may_leave_early = may_leave_early
        self._departures = Departures()
        self._backlog = backlog
        self._pid = os.getpid()
        self._servers = servers
        self._owner = owner
        self._name = name
        self._loop = IOLoop()
        self._amqp: PikaConnection | None = None
        self._server: Server | None = None
        self._channel: Channel | None = None
        self._ping_channel: Channel | None = None
        self._liveness: Liveness | None = None
        self._closing = False
        self._blocked = False
        self._skips_pause = False  # set by `hurry`
        self._is_uploading = False  # set by `note_upload`, until the next tick
        self._expected: BaseException | None = None  # set by `expect`
        self._logins = FailedLogins(servers)
        self._awake = threading.Event()  # set while a call of `_serve` is already scheduled
        self._ticked_at = time.monotonic()
        self._stalled_at = self._blocked_at = self._flushed_at = -math.inf
        self._thread = threading.Thread(target=self._run, name=f"rmqcluster {name}", daemon=True)
        if start:
            self.start()

    def start(self) -> None:
        """Start the thread, which begins to connect. It may call the owner before this returns."""
        self._thread.start()
        lifecycle.connections.add(self)
        lifecycle.on_fork(self._disown)

    @property
    def server(self) -> Server | None:
        """The server that it is connected to, or None while the owner has no channel."""
        return self._server if self._channel is not None else None

    @property
    def is_blocked(self) -> bool:
        """Whether an alarm on the broker blocks publishers. What is sent meanwhile waits in this process's memory."""
        return self._blocked

    @property
    def is_silent(self) -> bool:
        """Whether the server has stopped answering, and the connection is waiting for the grace period to end."""
        liveness = self._liveness
        return liveness is not None and liveness.is_overdue

    @property
    def is_inherited(self) -> bool:
        """Whether this process is a forked child, in which the connection's thread does not exist."""
        return self._pid != os.getpid()

    def check_process(self) -> None:
        """Raise `Forked` if this process is a forked child of the one that created the connection."""
        if self.is_inherited:
            raise Forked(f"{self._name} belongs to process {self._pid}; create a new one after the fork")

    def _disown(self) -> None:
        """Close a forked child's copy of the socket. Left open, it would hide the parent's death from the broker."""
        self._channel = None
        if self._amqp is not None:
            self._amqp.release_socket()

    def has_read(self, sent_at: float) -> bool:
        """Tell whether the broker is known to have read everything that was sent up to the time `sent_at`."""
        liveness = self._liveness
        return liveness is not None and liveness.read_until >= sent_at

    @property
    def is_fresh(self) -> bool:
        """Whether the connection is known to have survived this process's latest stall.

        The broker may have dropped a client that stalled, so this is false until the broker has answered a ping that
        was sent after the stall.
        """
        return time.monotonic() - self._ticked_at < STALL_SECONDS and self.has_read(self._stalled_at)

    def await_fresh(self, seconds: float) -> bool:
        """Wait until the connection `is_fresh` or is lost, and return False if neither happens within `seconds`.

        Waiting also gives the connection's thread time to catch up after a stall.
        """
        return self.is_fresh or Retry(seconds, POLL_SECONDS).until(lambda: self.is_fresh or self._channel is None)

    def flush(self, seconds: float) -> int:
        """Wait up to `seconds` until the broker has read what the owner has queued. Return the remaining `backlog`.

        It first waits for the backlog to be sent. The wait for the broker's proof ends early if there is no channel, or
        an alarm blocks publishers.
        """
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
        """Have the owner's `serve` called soon, on the connection's thread. Any thread may call this."""
        if not self._awake.is_set():
            self._awake.set()
            self._loop.add_callback_threadsafe(self._serve)

    def close(self, seconds: float) -> None:
        """Close the connection cleanly, and wait up to `seconds` for its thread to end."""
        if self.is_inherited:
            return
        lifecycle.connections.discard(self)
        self._loop.add_callback_threadsafe(self._close)
        self._thread.join(seconds)

    # ---- Everything below runs on the connection's thread. ----

    def leave(self, why: str) -> None:
        """Drop the connection, and connect again. Another server is preferred, if one is available.

        This does nothing while an alarm blocks publishers, because an alarm blocks them on every server.
        """
        if self._amqp is not None and not self._blocked:
            self._departures.add(time.monotonic())
            self._amqp.give_up(why)

    @property
    def leaves_early(self) -> bool:
        """Whether it may now leave a silent server without waiting for the whole grace period.

        That needs `may_leave_early`, and is suspended while the connection keeps leaving servers.
        """
        return self._may_leave_early and not self._departures.are_frequent(time.monotonic())

    @property
    def delayed_at(self) -> float:
        """The last time at which the broker's answers were held up by an alarm, a stall here, or a large download."""
        return max(self._blocked_at, self._stalled_at, self._amqp.downloaded_at if self._amqp is not None else 0.0)

    def note_upload(self) -> None:
        """Record that pings may be waiting behind a large outgoing message. The owner calls this in `tick`."""
        self._is_uploading = True

    def hurry(self) -> None:
        """Skip the pause before the next channel or connection.

        The owner calls this in `lost`, if a single message or request has caused the loss.
        """
        self._skips_pause = True

    def expect(self, reason: BaseException) -> None:
        """Log no warning about this end of the channel.

        The owner calls this in `lost`, if closing the channel was the broker's normal answer to a request.
        """
        self._expected = reason

    def _flush(self) -> None:
        """Have the owner send what it has queued, and follow it with a ping, whose answer proves that it was read."""
        self._owner.serve()
        self._flushed_at = time.monotonic()
        self._ping()

    def _run(self) -> None:
        self._look_for_a_server()
        self._loop.call_later(TICK_SECONDS, self._tick)
        self._loop.start()
        self._loop.close()

    def _serve(self) -> None:
        """Run the owner's `serve`, and write all that it sends in one batch."""
        self._awake.clear()
        if self._amqp is None:
            self._owner.serve()
        else:
            self._amqp.batched(self._owner.serve)

    def _look_for_a_server(self) -> None:
        """Choose the next server, and schedule the connection to it.

        Choosing may hang in the DNS resolver, so it runs on another thread, for which nobody waits.
        """
        skips_pause = self._skips_pause
        self._skips_pause = False

        def choose() -> None:
            server, pause = self._servers.choose()
            connect = partial(self._connect, server)
            self._loop.add_callback_threadsafe(lambda: self._loop.call_later(0 if skips_pause else pause, connect))

        threading.Thread(target=choose, name=f"rmqcluster {self._name} names", daemon=True).start()

    def _connect(self, server: Server) -> None:
        if self._closing:
            return
        timeouts = self._servers.timeouts(server)
        self._server = server
        self._amqp = PikaConnection(
            parameters(server, self._name, self._servers.tls, timeouts),
            on_open_callback=partial(self._on_open, timeouts),
            on_open_error_callback=self._on_failure,
            on_close_callback=self._on_end,
            custom_ioloop=self._loop,
        )

    def _on_open(self, timeouts: ConnectionTimeouts, connection: PikaConnection) -> None:
        """Open the owner's channel and the channel for pings, once the login has succeeded."""
        self._liveness = Liveness(timeouts)
        self._logins = FailedLogins(self._servers)
        connection.add_on_connection_blocked_callback(partial(self._on_blocked, True))
        connection.add_on_connection_unblocked_callback(partial(self._on_blocked, False))
        self._open_channel(connection)
        self._ping_channel = connection.channel()

    def _open_channel(self, connection: PikaConnection) -> None:
        self._skips_pause = False
        if connection.is_open:
            connection.channel(on_open_callback=self._on_channel)

    def _on_channel(self, channel: Channel) -> None:
        assert self._server is not None, "a channel belongs to a connection"
        self._servers.worked(self._server)
        self._channel = channel
        channel.add_on_close_callback(self._on_channel_end)
        self._owner.opened(channel)

    def _on_channel_end(self, channel: Channel, reason: Exception) -> None:
        """Tell the owner that its channel has ended, and open a new one if the connection is still open."""
        if channel is not self._channel:
            return
        self._channel = None
        self._owner.lost(reason)
        if self._closing:
            return
        if self._amqp is not None and self._amqp.is_open:
            level = logging.DEBUG if reason is self._expected else logging.WARNING
            log.log(level, "%s: a channel to %s ended: %s", self._name, self._server, in_words(reason))
            pauses = isinstance(reason, amqp.ChannelClosedByBroker) and not self._skips_pause
            self._loop.call_later(AGAIN_SECONDS if pauses else 0, partial(self._open_channel, self._amqp))

    def _on_failure(self, connection: PikaConnection, reason: Exception) -> None:
        """Handle a failed attempt to connect, and tell the owner if the login counts as refused."""
        assert self._server is not None, "a failure follows a try"
        if refusal := self._logins.add(self._server, reason):
            self._owner.refused(refusal)
        self._on_end(connection, reason)

    def _on_end(self, connection: PikaConnection, reason: Exception) -> None:
        """Handle a connection that has ended or could not be opened: try another server, unless `close` was called."""
        assert self._server is not None, "an end follows a try"
        self._amqp = None
        self._liveness = None
        self._blocked = False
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
        change = f"takes no messages ({frame.method.reason})" if blocked else "takes messages again"
        log.warning("%s: %s %s", self._name, self._server, change)

    def _tick(self) -> None:
        """Note stalls and alarms, run the owner's `tick`, give up on a silent server, and ping if a ping is due."""
        now = time.monotonic()
        seconds = now - self._ticked_at
        if seconds >= STALL_SECONDS:
            self._stalled_at = now
        if self._blocked:
            self._blocked_at = now
        self._ticked_at = now  # This must follow `_stalled_at`, or another thread could miss the stall.
        self._is_uploading = False
        self._owner.tick()
        if self._amqp is not None and self._liveness is not None:
            heard = self._amqp.has_heard
            self._amqp.has_heard = False
            can_answer = not (self._blocked or self._is_uploading or self._closing)
            if why := self._liveness.tick(seconds, heard=heard, can_answer=can_answer, leaves_early=self.leaves_early):
                self._liveness = None
                self._departures.add(now)
                self._amqp.give_up(why)
        self._ping()
        self._loop.call_later(TICK_SECONDS, self._tick)

    def _ping(self) -> None:
        """Send a ping if one is due.

        AMQP has no ping, so this sends `basic.qos`. That needs no permission, and a member answers it without asking
        its peers.
        """
        liveness = self._liveness
        channel = self._ping_channel
        if liveness and channel is not None and channel.is_open and liveness.ping(time.monotonic(), self._flushed_at):
            channel.basic_qos(callback=lambda _: liveness.pong())

    def _close(self) -> None:
        """Close the connection and stop the loop. A connection that is still being opened is simply dropped."""
        self._closing = True
        if self._amqp is None:
            self._loop.stop()
        elif self._amqp.is_open:
            self._owner.serve()  # Send the acknowledgements and messages that are still queued.
            if self._channel is not None:
                forget_subscriptions(self._channel)
            self._amqp.close()
        else:
            self._amqp.give_up("closed")


def forget_subscriptions(channel: Channel) -> None:
    """Make pika forget a channel's consumers, so that it does not cancel them before it closes the channel.

    On a queue with a single active consumer, cancelling first would break the order: the broker would give later
    messages to the next consumer before it has taken back those that this one holds.
    """
    channel._consumers.clear()


def parameters(
    server: Server, name: str, context: ssl.SSLContext | None, timeouts: ConnectionTimeouts = DEFAULT_TIMEOUTS
) -> pika.ConnectionParameters:
    """Return pika's parameters for a connection to `server`. The broker shows `name` as the connection's name."""
    tls = pika.SSLOptions(context or ssl.create_default_context(), server.name or server.host) if server.tls else None
    result = pika.ConnectionParameters(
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
    # From 1.5 on, pika drops the connection at a message above 64 MiB, though a broker can be set to accept more.
    if largest := getattr(result, "MAX_INBOUND_MESSAGE_BODY_SIZE_LIMIT", None):
        result.max_inbound_message_body_size = largest
    return result


def blocking_parameters(
    servers: Servers, server: Server, name: str, *, holds_messages: bool = False
) -> pika.ConnectionParameters:
    """Return pika's parameters for a short-lived `BlockingConnection`.

    Such a connection cannot ping, so it needs a short heartbeat to notice that its server hangs. If it `holds_messages`
    unacknowledged, its heartbeat is long enough to outlast a stall, because losing the connection would requeue them.
    """
    timeouts = servers.timeouts(server)
    limit = timeouts.grace_seconds if holds_messages else timeouts.silence_seconds
    heartbeat = max(1, int(min(timeouts.heartbeat_seconds, limit)))
    return parameters(server, name, servers.tls, replace(timeouts, heartbeat_seconds=heartbeat))
