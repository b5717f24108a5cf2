"""Publishes, and says of each message what became of it."""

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
from rmqcluster.client.lifecycle import PublishFuture, on_fork
from rmqcluster.client.outgoing import Outgoing, upload_seconds
from rmqcluster.client.refusals import REPLIES as REPLIES
from rmqcluster.client.refusals import Objection, as_text, objection_in, why_invalid
from rmqcluster.client.server import DEFAULT_TIMEOUTS, Server
from rmqcluster.client.servers import SILENCE_SECONDS, Servers, configured

PERSISTENT = 2
TIMEOUT_SECONDS = 30.0
TRY_HEADER = "x-rmqcluster-try"  # from the second try on
AGAIN_SECONDS, AGAIN_SECONDS_MAX = 0.05, 1.0  # after a nack
BINDING_SECONDS = 0.2  # between the tries of a message that a new binding may yet route
ANSWER_SECONDS = 8.0  # an election can take 6; a member may go on waiting for a leader that hangs
WORD_SECONDS = 4.0  # without a word on any message, while some wait for theirs
NACKED_SECONDS = 2.0  # without a confirm: 3.10 refuses all on a channel that was opened while a queue had no leader
ELECTION_SECONDS = 2.0  # after a lost connection that is the likely cause, so the first nack replaces the channel
CRASHES_MAX = 3  # a single one may have another cause than the message


@dataclass(frozen=True, slots=True)
class Receipt:
    """Confirmed: safe on a majority of its queue's members."""

    message_id: str
    tries: int


class Publisher:
    """Keeps publishing through every loss that the cluster survives. All methods may be called from any thread.

    A message is sent again under the same `message_id` until it is confirmed or its time is over, so a consumer may see
    it twice. At most `in_flight` messages wait for their confirm; beyond that `publish` waits. In a forked child it
    opens a connection of its own at the first use; what was published before the fork stays with the parent.
    """

    def __init__(
        self,
        servers: Servers | None = None,
        *,
        in_flight: int = 1000,
        unsent_seconds: float = math.inf,
        name: str = "publisher",
        on_reply: Callable[[pika.BasicProperties, bytes], object] | None = None,
    ) -> None:
        """A message that cannot be sent for `unsent_seconds` ends as `Unsent`, before its deadline.

        `on_reply` is called, on the connection's thread, with what is sent back to a message whose `reply_to` is
        `REPLIES`. A reply is lost when the connection is.
        """
        self._servers, self._name, self._on_reply = servers or configured(), name, on_reply
        self._in_flight, self._unsent_seconds, self._closed = in_flight, unsent_seconds, False
        self._reset()
        on_fork(self._reset)
        self._connect()

    def _reset(self) -> None:
        self._room, self._connecting = Semaphore(self._in_flight), Lock()
        self._started: Connection | None = None
        self._new: deque[Outgoing] = deque()  # the only thing that threads share
        self._waiting: deque[Outgoing] = deque()
        self._sent: dict[int, Outgoing] = {}  # delivery tag -> message, in the order of their tags
        self._channel: Channel | None = None
        self._tag, self._nacked_since, self._word_at = 0, math.inf, 0.0
        self._advanced_at = self._uploaded_at = 0.0  # when the oldest message became the oldest, and when it arrived
        self._window = math.inf  # messages in flight: one after a refusal, and one more with each answer
        self._expired = False  # a message on this channel was given up without an answer
        self._overdue: Outgoing | None = None  # the first such message since the last answer
        self._election_ends_at = self._stale_until = 0.0
        self._refused: Refused | None = None
        self.channels_opened = 0  # each has another address for replies

    def _connect(self) -> Connection:
        with self._connecting:
            self._started = self._started or Connection(self._servers, self, self._name, may_leave_early=True)
            return self._started

    @property
    def _connection(self) -> Connection:
        return self._started or self._connect()

    @property
    def server(self) -> Server | None:
        """Where it is connected to now."""
        return None if self._closed and self._started is None else self._connection.server

    @property
    def is_ready(self) -> bool:
        """Is it connected, and does that server take messages now?"""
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

        Its result is a `Receipt`. Its exception is `Nacked`, `Returned` or `Unknown` when it was not confirmed, or
        `Refused` when the brokers do not let this client publish it. Callbacks of the future run on the connection's
        thread and must not block. The message is persistent and gets an id unless its properties say otherwise.
        With `mandatory=False`, which replies need, it is confirmed even if no queue takes it.
        Raises `Full` when there was no room within `timeout`, and `Closed` after `close`.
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
        future: Future[Receipt] = PublishFuture()
        send_by = min(ends_at, time.monotonic() + self._unsent_seconds)
        self._new.append(Outgoing(exchange, routing_key, content, properties, ends_at, future, send_by, mandatory))
        self._wake()
        return future

    def _wake(self) -> None:
        self._connection.wake()

    def close(self, timeout: float = TIMEOUT_SECONDS) -> None:
        """Stop accepting messages, and wait for pending confirms. What is still unanswered then fails as `Unknown`."""
        self._closed = True
        ends_at = time.monotonic() + timeout
        for _ in range(self._in_flight):  # all the room is free once nothing is under way
            self._room.acquire(timeout=max(0.0, ends_at - time.monotonic()))
        if self._started is not None:
            self._started.close(max(0.1, ends_at - time.monotonic()))
        for message in self._sent.copy().values():
            message.unanswered = True
        for message in (*self._new, *self._waiting, *self._sent.values()):
            self._fail(message, "the publisher was closed before an answer came")
        self._room.release(self._in_flight)  # a thread that waits for room learns that it is closed

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    # ---- all below runs on the connection's thread ----

    def opened(self, channel: Channel) -> None:
        self._channel, self._tag, self._nacked_since, self._refused = channel, 0, math.inf, None
        self.channels_opened += 1
        channel.add_on_return_callback(self._on_return)
        channel.confirm_delivery(self._on_word)
        if self._on_reply is not None:  # before anything is published that asks for one
            read = self._on_reply
            channel.basic_consume(REPLIES, lambda _, __, properties, body: read(properties, body), auto_ack=True)
        self.serve()

    def lost(self, reason: BaseException) -> None:
        """What had no answer is sent again first, in its order; but not what the broker closed the channel for."""
        if not isinstance(reason, ChannelClosed):
            self._election_ends_at = time.monotonic() + ELECTION_SECONDS
        sent, objection = list(self._sent.values()), objection_in(reason)
        is_alone = len(sent) == 1 and not self._expired
        self._channel, self._stale_until, self._expired = None, 0.0, False
        self._overdue = None
        self._window = 1 if objection and sent else math.inf  # so the cause ends up alone, if the text does not name it
        if objection and sent and (objection.is_final or self._tag > 1):
            self._connection.hurry()
        again = []
        for message in sent:
            message.unanswered, message.returned = True, ""
            error = _blame(message, objection, is_alone) if objection else None
            if error is None:
                again.append(message)
            elif isinstance(error, Returned) and _may_have_missed_binding(message):
                _postpone_for_binding(message)
                again.append(message)
            else:
                self._end(message, error)
        self._waiting.extendleft(reversed(again))
        self._sent.clear()

    def refused(self, error: Refused) -> None:
        self._refused = error

    def serve(self) -> None:
        while self._new:
            self._waiting.append(self._new.popleft())
        if self._channel is None or not self._channel.is_open or self._connection.is_blocked:
            return
        now = time.monotonic()
        if now < self._stale_until:
            if not self._sent:  # closed earlier, it would leave messages without their answer
                self._channel.close()
            return
        postponed = []
        while self._waiting and len(self._sent) < self._window:
            if self._waiting[0].not_before > now:
                postponed.append(self._waiting.popleft())
                continue
            if self._waiting[0].crashes:  # it must take no others with it
                self._window = 1
                if self._sent:
                    break
            self._send(self._waiting.popleft())
        self._waiting.extendleft(reversed(postponed))

    def tick(self) -> None:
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
            self._watch(self._overdue or next(iter(self._sent.values())), now)
        self.serve()

    def _watch(self, oldest: Outgoing, now: float) -> None:
        """Leave a server that does not answer. Time that the message spends on a slow link does not count.

        It crosses the link to the server, and then those between its queue's replicas.
        """
        began_at = max(oldest.sent_at, self._advanced_at, self._connection.delayed_at)
        may_travel = now < began_at + upload_seconds(len(oldest.body), oldest.tries)
        if may_travel and not self._connection.has_read(oldest.sent_at):
            self._uploaded_at = now
            self._connection.note_upload()
        waited = now - max(began_at, self._uploaded_at)
        extra = max(0.0, self._servers.silence_seconds - SILENCE_SECONDS) + upload_seconds(len(oldest.body))
        if not self._connection.leaves_early:
            extra = max(extra, DEFAULT_TIMEOUTS.grace_seconds - WORD_SECONDS)
        if waited > ANSWER_SECONDS + extra or min(waited, now - self._word_at) > WORD_SECONDS + extra:
            self._connection.leave(f"no answer to a publish for {waited:.0f} s")

    def _send(self, message: Outgoing) -> None:
        assert self._channel is not None, "guarded by serve"
        if message.ended:
            return
        if why := why_invalid(message.properties, self._on_reply is not None):
            self._end(message, Refused(why))
            return
        message.tries, message.sent_at = message.tries + 1, time.monotonic()
        if message.tries > 1:
            message.properties.headers = {**(message.properties.headers or {}), TRY_HEADER: message.tries}
        where = message.exchange, message.routing_key
        try:
            self._channel.basic_publish(*where, message.body, message.properties, mandatory=message.mandatory)
        except Exception as error:  # what pika raises for a value that AMQP cannot express; nothing was sent
            refused = Refused(f"AMQP cannot carry this body, name or property: {error!r:.300}")
            refused.__cause__ = error
            self._end(message, message.failure(str(refused), refused))
            return
        self._tag += 1
        self._sent[self._tag] = message

    def _on_return(self, channel: Channel, method: Any, properties: pika.BasicProperties, body: bytes) -> None:
        """Comes right before the confirm of the same message."""
        found = (one for one in self._sent.values() if one.matches(method, properties, body))
        message = next((one for one in found if not one.returned), None)
        if message is not None:
            message.returned = f"{method.reply_text} for exchange {method.exchange!r}, key {method.routing_key!r}"

    def _on_word(self, frame: Any) -> None:
        """An ack or a nack, of one message or of all up to it."""
        method, self._word_at = frame.method, time.monotonic()
        self._overdue = None
        tags = [method.delivery_tag]
        if method.multiple:
            tags = []
            for tag in self._sent:
                if tag > method.delivery_tag:
                    break
                tags.append(tag)
        acked = isinstance(method, spec.Basic.Ack)
        held_others_back = len(self._sent) >= self._window
        self._window += len(tags)
        if next(iter(self._sent), None) in tags:
            self._advanced_at = self._word_at
        for tag in tags:
            message = self._sent.pop(tag, None)  # None: its time was over
            if message is not None:
                self._settle(message, acked)
        if held_others_back or self._word_at < self._stale_until:
            self.serve()

    def _settle(self, message: Outgoing, acked: bool) -> None:
        if acked and not message.returned:
            self._nacked_since = math.inf
            self._end(message, Receipt(message.properties.message_id, message.tries))
        elif acked and _may_have_missed_binding(message):
            _postpone_for_binding(message)
            self._waiting.append(message)
        elif acked:
            self._end(message, Returned(message.properties.message_id, f"returned: {message.returned}"))
        else:
            message.nacked, message.returned = True, ""
            now = time.monotonic()
            self._stale_until = max(self._stale_until, self._election_ends_at)
            doublings = 0 if now < self._election_ends_at else min(message.tries, 10)
            message.not_before = now + min(AGAIN_SECONDS * 2**doublings, AGAIN_SECONDS_MAX)
            self._waiting.append(message)
            self._nacked_since = min(self._nacked_since, now)
            if now - self._nacked_since > NACKED_SECONDS:
                self._nacked_since, self._stale_until = math.inf, now + NACKED_SECONDS

    def _fail(self, message: Outgoing, why: str) -> None:
        self._end(message, message.failure(why, self._refused))

    def _end(self, message: Outgoing, outcome: Receipt | Exception) -> None:
        if not message.ended:
            message.ended = True
            self._room.release()
            settle(message.future, outcome)


def no_room(timeout: float) -> Full:
    return Full(f"no room within {timeout:g} s: too many messages wait for their confirm")


def identified(properties: pika.BasicProperties | None) -> pika.BasicProperties:
    """A copy that has a message id as text; the caller may change the original for the next message."""
    if properties is None:
        return pika.BasicProperties(message_id=uuid.uuid4().hex)
    mine, message_id = copy(properties), properties.message_id or uuid.uuid4().hex
    with suppress(TypeError, RecursionError):  # what cannot be copied cannot be encoded either, and is refused then
        mine.headers = deepcopy(properties.headers)
    mine.message_id = message_id.decode(errors="backslashreplace") if isinstance(message_id, bytes) else message_id
    return mine


def settle(future: "Future[Receipt]", outcome: Receipt | BaseException) -> None:
    """Tell the caller, unless the future was cancelled: the message was sent all the same."""
    if not future.set_running_or_notify_cancel():
        return
    if isinstance(outcome, Receipt):
        future.set_result(outcome)
    else:
        future.set_exception(outcome)


def _may_have_missed_binding(message: Outgoing) -> bool:
    """May the member that returned it not know a new binding yet, with time left for another answer?"""
    has_time = message.ends_at >= time.monotonic() + AGAIN_SECONDS_MAX
    return has_time and may_be_spreading(as_text(message.exchange), message.sent_at)


def _postpone_for_binding(message: Outgoing) -> None:
    message.returned, message.not_before = "", time.monotonic() + BINDING_SECONDS


def _blame(message: Outgoing, objection: Objection, is_alone: bool) -> Exception | None:
    """The outcome of a message that was in flight when the broker objected; None if it is to be sent again."""
    message_id, size = message.properties.message_id, len(message.body)
    if not is_alone and not objection.applies_to(message.exchange, message.routing_key, message.properties, size):
        return None
    if objection.is_final:
        return Returned(message_id, str(objection)) if objection.code == NOT_FOUND else Refused(str(objection))
    message.crashes += 1
    message.not_before = time.monotonic() + message.crashes * AGAIN_SECONDS_MAX
    if message.crashes < CRASHES_MAX:
        return None
    return Unknown(message_id, f"the broker failed on it {message.crashes} times: {objection}; see the broker's log")
