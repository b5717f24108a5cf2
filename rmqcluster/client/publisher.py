"""`Publisher`: publishes with confirms, retries through other members, and reports the outcome of each message.

A message moves through three collections. `publish` appends it to `_new` on the caller's thread. The connection's
thread moves it to `_waiting`, and to `_sent` when it sends it. A nack or a lost channel puts it back into `_waiting`.
An *answer* is the broker's ack or nack.
"""

import math
import time
import uuid
from collections import deque
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from copy import copy, deepcopy
from dataclasses import dataclass
from threading import Lock, Semaphore
from typing import Any, Self

import pika
from pika import BasicProperties as BasicProperties
from pika import spec
from pika.channel import Channel
from pika.exceptions import ChannelClosed

from rmqcluster.client.bindings import may_be_spreading
from rmqcluster.client.connection import NOT_FOUND, Connection
from rmqcluster.client.errors import Closed, Full, Refused, Returned, Unknown
from rmqcluster.client.headers import encodable
from rmqcluster.client.lifecycle import PublishFuture, on_fork
from rmqcluster.client.outgoing import Outgoing, upload_seconds
from rmqcluster.client.refusals import REPLIES as REPLIES
from rmqcluster.client.refusals import Objection, as_text, objection_in, why_invalid
from rmqcluster.client.server import DEFAULT_TIMEOUTS, Server
from rmqcluster.client.servers import SILENCE_SECONDS, Servers, configured
from rmqcluster.client.unread import UnreadFailures, closing_after

PERSISTENT = 2  # AMQP's delivery mode
TIMEOUT_SECONDS = 30.0
TRY_HEADER = "x-rmqcluster-try"  # the number of the try; a first try has no such header
AGAIN_SECONDS = 0.05  # the pause after a nack; it doubles with each try
AGAIN_SECONDS_MAX = 1.0
BINDING_SECONDS = 0.2  # the pause before retrying a returned message that a new binding may yet route
# Leave a server that has not answered a message for this long. An election can take 6 s, but a member may also
# keep waiting for a queue leader that hangs.
ANSWER_SECONDS = 8.0
WORD_SECONDS = 4.0  # Leave a server that has answered no message at all for this long, while some are waiting.
# Replace a channel that has brought only nacks for this long. RabbitMQ 3.10 nacks everything on a channel that
# was opened while a queue had no leader.
NACKED_SECONDS = 2.0
# For this long after a lost connection, such nacks are likely, so the very first one replaces the channel.
ELECTION_SECONDS = 2.0
# Give a message up once the broker has failed on it this often. A single failure may have another cause.
CRASHES_MAX = 3


@dataclass(frozen=True, slots=True)
class Receipt:
    """The result of a confirmed publish. For a quorum queue, a majority of the replicas has stored the message.

    `tries` says how often the message was sent.
    """

    message_id: str
    tries: int


class Publisher:
    """Publishes messages with confirms, and keeps doing so through every failure that the cluster survives.

    After a nack or a lost connection, a message is sent again with the same `message_id` until it is confirmed or its
    timeout expires, so a consumer may see it twice. A message that the broker refuses or cannot route fails without
    waiting for its timeout. All methods may be called from any thread.

    In a forked child, a publisher opens a connection of its own at the first use. Messages that were published before
    the fork stay with the parent.
    """

    def __init__(
        self,
        servers: Servers | None = None,
        *,
        in_flight: int = 1000,
        unsent_seconds: float = math.inf,
        name: str = "publisher",
        on_reply: Callable[[pika.BasicProperties, bytes], object] | None = None,
        best_effort: bool = False,
    ) -> None:
        """Start connecting in the background.

        - `servers` defaults to `configured()`.
        - `in_flight` is how many messages may wait for their confirms. Beyond that, `publish` blocks.
        - `unsent_seconds` makes a message fail as `Unsent` before its timeout, if it cannot be sent for that long.
        - `name` is the connection's name, in logs and on the broker.
        - `on_reply` is called with the properties and body of each reply to a message whose `reply_to` is
          `amq.rabbitmq.reply-to`. It runs on the connection's thread. Outstanding replies are lost with the connection.
        - `best_effort` is for messages that may get lost: a failure that nobody reads is neither logged nor raised.
        """
        self._servers = servers or configured()
        self._name = name
        self._on_reply = on_reply
        self._is_best_effort = best_effort
        self._in_flight = in_flight
        self._unsent_seconds = unsent_seconds
        self._closed = False
        self._reset()
        on_fork(self._reset)
        self._connect()

    def _reset(self) -> None:
        """Set up the state that belongs to one process. A forked child calls this again, to start afresh."""
        self._room = Semaphore(self._in_flight)  # each message takes one unit, until it has an outcome
        self._unread = UnreadFailures(self._name)
        self._connecting = Lock()
        self._started: Connection | None = None  # None in a forked child, until its first use
        self._new: deque[Outgoing] = deque()  # the only collection that `publish` shares with the connection's thread
        self._waiting: deque[Outgoing] = deque()  # to be sent, or sent again
        self._sent: dict[int, Outgoing] = {}  # the unanswered messages by delivery tag, in the order of their tags
        self._channel: Channel | None = None
        self._tag = 0  # the delivery tag of the last message that was sent on this channel
        self._nacked_since = math.inf  # the time of the first nack since the last confirm
        self._answered_at = 0.0  # when the broker last answered any message
        self._advanced_at = 0.0  # when the oldest unanswered message became the oldest
        self._uploaded_at = 0.0  # the last time at which that message may still have been on its way to the broker
        # How many messages may be unanswered at a time: one after a refusal, and one more with each answer.
        self._window = math.inf
        self._expired = False  # whether a message on this channel was given up without an answer
        self._overdue: Outgoing | None = None  # the first such message since the last answer
        self._election_ends_at = 0.0  # until then, a nack is blamed on a queue that is electing a leader
        self._stale_until = 0.0  # until then, nothing is sent on this channel, and it is closed once all is answered
        self._refused: Refused | None = None  # set while the brokers refuse the login
        self.channels_opened = 0  # Each new channel has a different address for replies.

    def _connect(self) -> Connection:
        """Return the connection, and create it if this process has none yet."""
        with self._connecting:
            self._started = self._started or Connection(self._servers, self, self._name, may_leave_early=True)
            return self._started

    @property
    def _connection(self) -> Connection:
        return self._started or self._connect()

    @property
    def server(self) -> Server | None:
        """The server that it is connected to, or None while it has no connection."""
        return None if self._closed and self._started is None else self._connection.server

    @property
    def is_ready(self) -> bool:
        """Whether it is connected to a server that accepts messages now. This is false during an alarm."""
        return self.server is not None and not self._connection.is_blocked

    def publish(
        self,
        exchange: str,
        routing_key: str,
        body: bytes | str,
        properties: pika.BasicProperties | None = None,
        *,
        timeout: float = TIMEOUT_SECONDS,
        mandatory: bool = True,
    ) -> "Future[Receipt]":
        """Publish a message, and return a future that completes within `timeout` seconds.

        The future's result is a `Receipt`. Its exception is `Nacked`, `Returned` or `Unknown` if the message was not
        confirmed, or `Refused` if the brokers do not let this client publish it. The future's callbacks run on the
        connection's thread, or in `close` for a message that it fails. They must not block.

        The message is persistent and gets a random id, unless `properties` say otherwise. With `mandatory=False`, which
        replies need, it is confirmed even if no queue takes it.

        The call blocks while `in_flight` messages are waiting for their confirms, and raises `Full` if that lasts for
        `timeout` seconds. Raises `Closed` after `close`.
        """
        ends_at = time.monotonic() + timeout
        content = body.encode() if isinstance(body, str) else body
        properties = identified(properties)
        has_room = not self._closed and self._room.acquire(timeout=timeout)
        if self._closed:
            if has_room:
                self._room.release()
            raise Closed("this publisher is closed")
        if not has_room:
            raise no_room(timeout)
        properties.delivery_mode = properties.delivery_mode or PERSISTENT
        future: Future[Receipt] = PublishFuture(None if self._is_best_effort else self._unread)
        send_by = min(ends_at, time.monotonic() + self._unsent_seconds)
        self._new.append(Outgoing(exchange, routing_key, content, properties, ends_at, future, send_by, mandatory))
        self._wake()
        return future

    def _wake(self) -> None:
        self._connection.wake()

    def close(self, timeout: float = TIMEOUT_SECONDS) -> None:
        """Stop accepting messages, wait up to `timeout` seconds for the pending confirms, and disconnect.

        Messages that are still pending then fail as they would at their timeout, usually as `Unknown` or `Unsent`.

        Raises the first failure whose future the program has not read. Only that of a message which was still pending
        may be read afterwards.
        """
        self._closed = True
        ends_at = time.monotonic() + timeout
        for _ in range(self._in_flight):  # Once all the room has been acquired, no message is pending.
            self._room.acquire(timeout=max(0.0, ends_at - time.monotonic()))
        self._unread.expire()
        if self._started is not None:
            self._started.close(max(0.1, ends_at - time.monotonic()))
        for message in self._sent.copy().values():
            message.unanswered = True
        for message in (*self._new, *self._waiting, *self._sent.values()):
            self._fail(message, "the publisher was closed before an answer came")
        self._room.release(self._in_flight)  # Wake the threads that wait in `publish`, so that they raise `Closed`.
        self._unread.report()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        with closing_after(kind):
            self.close()

    # ---- The methods below run on the connection's thread. Only `close` also calls `_fail` on its caller's. ----

    def opened(self, channel: Channel) -> None:
        """Turn on confirms on a new channel, and send the messages that are waiting."""
        self._channel = channel
        self._tag = 0
        self._nacked_since = math.inf
        self._refused = None
        self.channels_opened += 1
        channel.add_on_return_callback(self._on_return)
        channel.confirm_delivery(self._on_answer)
        if self._on_reply is not None:  # The subscription must exist before any message asks for a reply.
            on_reply = self._on_reply
            channel.basic_consume(REPLIES, lambda _, __, properties, body: on_reply(properties, body), auto_ack=True)
        self.serve()

    def lost(self, reason: BaseException) -> None:
        """Queue the unanswered messages of a lost channel to be sent again, first and in their order.

        If the broker has closed the channel or connection because of a certain message, which is an *objection*, that
        message may fail instead. `_blame` decides that, but a returned message is retried while a new binding spreads.
        """
        if not isinstance(reason, ChannelClosed):
            self._election_ends_at = time.monotonic() + ELECTION_SECONDS
        unanswered = list(self._sent.values())
        objection = objection_in(reason)
        is_alone = len(unanswered) == 1 and not self._expired
        self._channel = None
        self._stale_until = 0.0
        self._expired = False
        self._overdue = None
        # The broker's text may not identify the message. Sending one at a time then shows which it is.
        self._window = 1 if objection and unanswered else math.inf
        # Reconnect without a pause, unless the broker has failed on the channel's very first message.
        if objection and unanswered and (objection.is_final or self._tag > 1):
            self._connection.hurry()
        to_resend = []
        for message in unanswered:
            message.unanswered = True
            message.returned = ""
            error = _blame(message, objection, is_alone) if objection else None
            if error is None:
                to_resend.append(message)
            elif isinstance(error, Returned) and _may_have_missed_binding(message):
                _postpone_for_binding(message)
                to_resend.append(message)
            else:
                self._end(message, error)
        self._waiting.extendleft(reversed(to_resend))
        self._sent.clear()

    def refused(self, error: Refused) -> None:
        """Record that the login is refused. The next tick then fails the waiting messages."""
        self._refused = error

    def serve(self) -> None:
        """Send the waiting messages that are due, as far as the window allows. Close the channel if it is stale."""
        while self._new:
            self._waiting.append(self._new.popleft())
        if self._channel is None or not self._channel.is_open or self._connection.is_blocked:
            return
        now = time.monotonic()
        if now < self._stale_until:
            if not self._sent:  # Closing the channel any earlier would leave messages without an answer.
                self._channel.close()
            return
        postponed = []
        while self._waiting and len(self._sent) < self._window:
            if self._waiting[0].not_before > now:
                postponed.append(self._waiting.popleft())
                continue
            if self._waiting[0].crashes:  # Send it alone, so that another crash affects no other message.
                self._window = 1
                if self._sent:
                    break
            self._send(self._waiting.popleft())
        self._waiting.extendleft(reversed(postponed))

    def tick(self) -> None:
        """Fail the messages whose time is up, check that the server still answers, and send what has become due."""
        now = time.monotonic()
        alarm = f"a memory or disk alarm blocks publishers on {self.server}" if self._connection.is_blocked else ""
        for tag in [tag for tag, message in self._sent.items() if message.ends_at <= now]:
            message = self._sent.pop(tag)
            message.unanswered = self._expired = True
            self._overdue = self._overdue or message
            self._fail(message, alarm or "no answer came in time")
        late = [message for message in self._waiting if message.is_late(now) or self._refused is not None]
        for message in late:
            self._waiting.remove(message)
            self._fail(message, alarm or "no server could be reached in time")
        if self._sent:
            self._leave_if_unanswered(self._overdue or next(iter(self._sent.values())), now)
        self.serve()

    def _leave_if_unanswered(self, oldest: Outgoing, now: float) -> None:
        """Leave the server if it is taking too long to answer the oldest message, or to answer at all.

        The time that a large message may spend on slow links does not count. That time is allowed twice: for the link
        to the server, and for the links between the replicas of its queue.
        """
        began_at = max(oldest.sent_at, self._advanced_at, self._connection.delayed_at)
        may_be_uploading = now < began_at + upload_seconds(len(oldest.body), oldest.tries)
        if may_be_uploading and not self._connection.has_read(oldest.sent_at):
            self._uploaded_at = now
            self._connection.note_upload()
        waited_seconds = now - max(began_at, self._uploaded_at)
        extra_seconds = max(0.0, self._servers.silence_seconds - SILENCE_SECONDS) + upload_seconds(len(oldest.body))
        if not self._connection.leaves_early:
            extra_seconds = max(extra_seconds, DEFAULT_TIMEOUTS.grace_seconds - WORD_SECONDS)
        if (
            waited_seconds > ANSWER_SECONDS + extra_seconds
            or min(waited_seconds, now - self._answered_at) > WORD_SECONDS + extra_seconds
        ):
            self._connection.leave(f"no answer to a publish for {waited_seconds:.0f} s")

    def _send(self, message: Outgoing) -> None:
        """Make one try at sending a message. If it is invalid, fail it without sending it."""
        assert self._channel is not None, "guarded by serve"
        if message.ended:
            return
        if why := why_invalid(message.properties, self._on_reply is not None):
            self._end(message, Refused(why))
            return
        message.tries += 1
        message.sent_at = time.monotonic()
        if message.tries > 1:
            message.properties.headers = {**(message.properties.headers or {}), TRY_HEADER: message.tries}
        destination = message.exchange, message.routing_key
        try:
            self._channel.basic_publish(*destination, message.body, encodable(message.properties), message.mandatory)
        # pika raises many kinds of error for a value that AMQP cannot carry, and sends nothing.
        except Exception as error:
            refused = Refused(f"AMQP cannot carry this body, name or property: {error!r:.300}")
            refused.__cause__ = error
            self._end(message, message.failure(str(refused), refused))
            return
        self._tag += 1
        self._sent[self._tag] = message

    def _on_return(self, channel: Channel, method: Any, properties: pika.BasicProperties, body: bytes) -> None:
        """Mark a message that the broker has returned as unroutable. The broker's ack for it follows next.

        Messages may share their id and body, and still be routed differently because of their headers.
        """
        matches = (sent for sent in self._sent.values() if not sent.returned and sent.matches(method, properties, body))
        message = min(matches, key=lambda sent: sent.differences(properties), default=None)
        if message is not None:
            message.returned = f"{method.reply_text} for exchange {method.exchange!r}, key {method.routing_key!r}"

    def _on_answer(self, frame: Any) -> None:
        """Handle the broker's ack or nack, which covers either one message or all messages up to a delivery tag."""
        method = frame.method
        self._answered_at = time.monotonic()
        self._overdue = None
        tags = [method.delivery_tag]
        if method.multiple:
            tags = []
            for tag in self._sent:
                if tag > method.delivery_tag:
                    break
                tags.append(tag)
        acked = isinstance(method, spec.Basic.Ack)
        window_was_full = len(self._sent) >= self._window
        self._window += len(tags)
        if next(iter(self._sent), None) in tags:
            self._advanced_at = self._answered_at
        for tag in tags:
            message = self._sent.pop(tag, None)  # None if the message has already timed out
            if message is not None:
                self._handle_answer(message, acked)
        if window_was_full or self._answered_at < self._stale_until:
            self.serve()

    def _handle_answer(self, message: Outgoing, acked: bool) -> None:
        """Act on the broker's answer to one message: complete its future, or schedule another try."""
        if acked and not message.returned:
            self._nacked_since = math.inf
            self._end(message, Receipt(message.message_id, message.tries))
        elif acked and _may_have_missed_binding(message):
            _postpone_for_binding(message)
            self._waiting.append(message)
        elif acked:
            self._end(message, Returned(message.message_id, f"returned: {message.returned}"))
        else:
            message.nacked = True
            message.returned = ""
            now = time.monotonic()
            self._stale_until = max(self._stale_until, self._election_ends_at)
            doublings = 0 if now < self._election_ends_at else min(message.tries, 10)
            message.not_before = now + min(AGAIN_SECONDS * 2**doublings, AGAIN_SECONDS_MAX)
            self._waiting.append(message)
            self._nacked_since = min(self._nacked_since, now)
            if now - self._nacked_since > NACKED_SECONDS:
                self._nacked_since = math.inf
                self._stale_until = now + NACKED_SECONDS

    def _fail(self, message: Outgoing, why: str) -> None:
        """Give up on a message, with the exception that fits the results of its tries."""
        self._end(message, message.failure(why, self._refused))

    def _end(self, message: Outgoing, outcome: Receipt | Exception) -> None:
        """Give a message its outcome and free its room, unless that has already happened."""
        if not message.ended:
            message.ended = True
            self._room.release()
            settle(message.future, outcome)
            del message.future  # It shows only now whether the program has dropped that.


def no_room(timeout: float) -> Full:
    """Return the error for a publish that has waited `timeout` seconds in vain for earlier messages to be confirmed."""
    return Full(f"no room within {timeout:g} s: too many messages wait for their confirm")


def identified(properties: pika.BasicProperties | None) -> pika.BasicProperties:
    """Return a copy of the properties that has a message id, as text if it is UTF-8. A missing id is generated.

    The properties are copied because the caller may change them for the next message.
    """
    if properties is None:
        return pika.BasicProperties(message_id=uuid.uuid4().hex)
    copied = copy(properties)
    copied.message_id = properties.message_id or uuid.uuid4().hex
    if isinstance(copied.message_id, bytes):
        with suppress(UnicodeDecodeError):
            copied.message_id = copied.message_id.decode()
    # Headers that cannot be copied cannot be encoded either, so the message is refused when it is sent.
    with suppress(TypeError, RecursionError):
        copied.headers = deepcopy(properties.headers)
    return copied


def settle(future: "Future[Receipt]", outcome: Receipt | BaseException) -> None:
    """Complete a future with a receipt or an exception, unless the caller has cancelled it.

    Cancelling the future does not keep the message from being sent.
    """
    if not future.set_running_or_notify_cancel():
        return
    if isinstance(outcome, Receipt):
        future.set_result(outcome)
    else:
        future.set_exception(outcome)


def _may_have_missed_binding(message: Outgoing) -> bool:
    """Tell whether to retry a returned message: its member may not have known a new binding, and time remains."""
    has_time = message.ends_at >= time.monotonic() + AGAIN_SECONDS_MAX
    return has_time and may_be_spreading(as_text(message.exchange), message.sent_at)


def _postpone_for_binding(message: Outgoing) -> None:
    """Forget that a message was returned, and delay its next try so that the new binding can spread."""
    message.returned = ""
    message.not_before = time.monotonic() + BINDING_SECONDS


def _blame(message: Outgoing, objection: Objection, is_alone: bool) -> Exception | None:
    """Return the error for a message that was in flight when the broker objected, or None to send it again.

    The message is blamed if it `is_alone` in flight, or if the broker's text applies to it. A refusal ends it at once.
    A crash is counted against it and delays its next try, and `CRASHES_MAX` crashes end it.
    """
    message_id = message.message_id
    size = len(message.body)
    if not is_alone and not objection.applies_to(message.exchange, message.routing_key, message.properties, size):
        return None
    if objection.is_final:
        return Returned(message_id, str(objection)) if objection.code == NOT_FOUND else Refused(str(objection))
    message.crashes += 1
    message.not_before = time.monotonic() + message.crashes * AGAIN_SECONDS_MAX
    if message.crashes < CRASHES_MAX:
        return None
    return Unknown(message_id, f"the broker failed on it {message.crashes} times: {objection}; see the broker's log")
